"""A choice: several requests of one session, of which the cluster fulfils one (`wait_any`).

Pure: no I/O, no clock, no randomness. A request is a number by which a client knows what it waits
for. Those of one choice have its number in their upper bits, so whatever waits needs no more than
that to be one of several. The session remembers which choices were made
(`core/state/applying/context.py`), until the client says that nothing of them waits any more.

    1. lock A, request 1<<32 | 7       it waits
    2. latch B, request 1<<32 | 8      it waits
    3. A is free                       the session has made choice 1, and is granted A
    4. B is at 0                       it is passed over: choice 1 was made
    5. the client withdraws request 8, and then says that choice 1 is over
"""

from __future__ import annotations

from collections.abc import Container, Iterator
from contextvars import ContextVar
from itertools import chain, repeat

NUMBER_BITS = 32
"""Of a request; the choice stands above them. 0: it is none of several."""
NUMBER_MAX = (1 << 30) - 1
"""So that a request with its choice has 62 bits at most."""
CHOICES_MAX = 1000
"""So many choices are remembered of a session, those that were made last. So a client has no
more open at a time.
"""
CHOICE: ContextVar[int] = ContextVar("folkmoot_choice", default=0)
"""The choice, shifted, that the running task's next requests belong to."""


def numbers() -> Iterator[int]:
    """Return a client's numbers for requests and choices. They begin anew before one would reach
    into the bits of the choice: after days, where it takes thousands of locks a second.
    """
    return chain.from_iterable(repeat(range(1, NUMBER_MAX + 1)))


def next_request(numbers: Iterator[int], in_use: Container[int]) -> int:
    """Return the number for a request of the running task. One may last while they begin anew."""
    while (request := CHOICE.get() | next(numbers)) in in_use:
        pass
    return request
