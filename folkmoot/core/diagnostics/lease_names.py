"""Names for leases, shown wherever a client's name would be, such as in a list of holders.

Pure: no I/O, no clock, no randomness. The name is replicated state.
"""

from __future__ import annotations


def lease_name(number: int, label: str) -> str:
    """Return the name of a lease."""
    return f"lease {number} ({label})"


def label_in(name: str) -> str:
    """Return the label that `lease_name` put into a name."""
    return name.partition(" (")[2].removesuffix(")")


def names_lease(name: str, session: int) -> bool:
    """Return whether the owner with this name and session ID is a lease. For display only."""
    return name.startswith(lease_name(session, "")[:-1])
