"""How a waiting client signals that it will confirm a grant when it receives one.

Pure: no I/O, no clock, no randomness. Confirmation lets the cluster skip waiters that are paused or
dead. `core/state/sessions/provisional.py` has the rules.

This *promise* is encoded in a number that the client chooses anyway, so it needs no extra command
and has no effect below `CONFIRMATION_LEVEL`. Earlier releases never choose these numbers for a
lease, or for a session with the process lifetime.
"""

from __future__ import annotations

from collections.abc import Iterator

from folkmoot.core.protocol.choice import NUMBER_BITS, NUMBER_MAX

CONFIRMATION_LEVEL = 5
WILL_CONFIRM_REQUESTS = range(NUMBER_MAX + 1, NUMBER_MAX + 1 + (1 << 22))
"""The request numbers, ignoring choice bits, with which a session promises to confirm."""
WILL_CONFIRM_BIT = 1 << 62
"""The bit of a call ID that promises confirmation. A lease's calls share their request numbers."""
ABSENT = "absent"
"""The cause in the `ended` event of a provisional claim that the cluster has dropped."""


def will_confirm_numbers(numbers: Iterator[int]) -> Iterator[int]:
    """Map a client's request numbers to ones that promise a confirmation."""
    return map(_will_confirm_number, numbers)


def _will_confirm_number(number: int) -> int:
    return WILL_CONFIRM_REQUESTS[number % len(WILL_CONFIRM_REQUESTS)]


def will_confirm(request: int) -> bool:
    """Return whether a session's request number promises a confirmation."""
    return request % (1 << NUMBER_BITS) in WILL_CONFIRM_REQUESTS
