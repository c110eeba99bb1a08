"""Formats sizes for messages.

Pure: no I/O, no clock, no randomness.
"""

from __future__ import annotations


def size(count_bytes: int | None) -> str:
    """Format a size in binary units. Return "-" if it is unknown or unlimited."""
    if count_bytes is None or count_bytes >= 1 << 60:
        return "-"
    amount, unit = float(count_bytes), "B"
    for larger in ("KiB", "MiB", "GiB", "TiB"):
        if amount < 1024:
            break
        amount, unit = amount / 1024, larger
    return f"{amount:.1f} {unit}" if amount < 10 and unit != "B" else f"{amount:.0f} {unit}"
