"""The memory that a server needs to start. This imports nothing, as memory may be about to run out.

Pure: no I/O, no clock, no randomness.
"""

from __future__ import annotations

_START_BYTES = 64 << 20
"""What an empty server allocates after the command line has loaded, with a margin."""


def memory_warning(free_bytes: int | None) -> str:
    """Return a warning if a server may not fit in this much memory, or an empty string."""
    if free_bytes is None or free_bytes >= _START_BYTES:
        return ""
    return (
        f"only {free_bytes >> 20} MiB of memory is available, so the server may fail or be "
        "killed: raise its memory limit (see docs/capacity.md)"
    )
