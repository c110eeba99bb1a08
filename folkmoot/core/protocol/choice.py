"""Request numbers for a *choice*: several requests of which only one is granted (`wait_any`).

Pure: no I/O, no clock, no randomness. A client identifies each waiting request by a number. The
requests of a choice carry the choice's number in their upper bits, so machines need no extra state
for it. The session remembers which choices are decided (`core/state/applying/context.py`)
until the client has withdrawn their other requests:

    1. Request 1<<32 | 7 waits for lock A, and request 1<<32 | 8 waits for latch B.
    2. A is released and granted to the session, which decides choice 1.
    3. B reaches zero. Request 8 is skipped, because its choice is already decided.
    4. The client withdraws request 8, and then ends choice 1.
"""

from __future__ import annotations

from collections.abc import Container, Iterator
from contextvars import ContextVar
from itertools import chain, repeat

NUMBER_BITS = 32
"""The low bits identify a request. The bits above them hold its choice, or 0 if it has none."""
NUMBER_MAX = (1 << 30) - 1
"""The largest request or choice number. It keeps the combined number within 62 bits."""
CHOICES_MAX = 1000
"""How many decided choices a session remembers, and thus how many a client may have open."""
CHOICE: ContextVar[int] = ContextVar("folkmoot_choice", default=0)
"""The choice that the running task's requests belong to, already shifted by `NUMBER_BITS`."""


def numbers() -> Iterator[int]:
    """Return an endless sequence of request and choice numbers.

    It wraps around after `NUMBER_MAX`, which takes days at thousands of requests per second.
    """
    return chain.from_iterable(repeat(range(1, NUMBER_MAX + 1)))


def next_request(numbers: Iterator[int], in_use: Container[int]) -> int:
    """Return a request number for the running task, skipping any still in use after a wrap."""
    while (request := CHOICE.get() | next(numbers)) in in_use:
        pass
    return request
