"""The remedy for a replicated limit, which every message about such a limit quotes.

Pure: no I/O, no clock, no randomness.
"""

from __future__ import annotations


def how_to_change(limit: str) -> str:
    """Return a clause that says how to change a replicated limit, such as "resources_max"."""
    return (
        f"limits.{limit} is fixed when a cluster is created: to change it, restore a backup into "
        f"a new cluster with `folkmoot snapshot restore --set limits.{limit}=N`"
    )


def size_allowed(limit: str, bytes_max: int) -> str:
    """Return the end of the message for a name, key or value that has too many bytes."""
    text = f"{bytes_max} are allowed ({limit}), so use a smaller one; {how_to_change(limit)}"
    if limit == "value_bytes_max":
        text += " (above 1 MB, also pass a larger `--set limits.frame_bytes_max=M`)"
    return text
