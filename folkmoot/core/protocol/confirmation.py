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
PROMISING_REQUESTS = range(NUMBER_MAX + 1, NUMBER_MAX + 1 + (1 << 22))
"""The request numbers, ignoring choice bits, with which a session promises to confirm."""
PROMISING_ATTEMPT = 1 << 62
"""The attempt bit that promises confirmation for a lease, whose calls share request numbers."""
ABSENT = "absent"
"""The cause in the `ended` event of a provisional claim that the cluster has dropped."""


def promising(numbers: Iterator[int]) -> Iterator[int]:
    """Map a client's request numbers to ones that promise a confirmation."""
    return map(_promising, numbers)


def _promising(number: int) -> int:
    return PROMISING_REQUESTS[number % len(PROMISING_REQUESTS)]


def is_promising(request: int) -> bool:
    """Return whether a session's request number promises a confirmation."""
    return request % (1 << NUMBER_BITS) in PROMISING_REQUESTS
