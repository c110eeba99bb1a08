"""The base class of machines whose commands can wait for a condition.

Pure: no I/O, no clock, no randomness. `waiting.py` is the client side.

    state      the waiting requests in order of arrival, and the watchers' subscriptions
    commands   withdraw(request) -> whether the request was still waiting
               Subclasses add the commands that wait.
    events     done [request, answer]     to the waiting session; never dropped

The client chooses each request number, so that it can withdraw the request before it has received a
response. A waiting command returns (answer, revision) if its condition already holds. Otherwise it
returns None, and one `done` event follows when the condition becomes true, unless the request has
been withdrawn or its session has ended.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from itertools import islice
from typing import Any, Generic, TypedDict, TypeVar

from folkmoot.core.errors import BadCommand, LimitExceeded
from folkmoot.core.protocol.choice import NUMBER_BITS
from folkmoot.core.protocol.codec import pack
from folkmoot.core.state.machine import Context, QueryContext, command, frees, needs
from folkmoot.primitives.watching.subscription_table import WatchedMachine

WAITERS_MAX = 10_000
"""The most waiters of one resource. Further requests raise LimitExceeded. The waiters share one
snapshot record, which is encoded in a single step.
"""
LISTED_MAX = 1000
"""The most waiters that `describe` lists. It also reports the total."""

T = TypeVar("T")


class WaitersState(TypedDict):
    """The waiters, as `describe` reports them. Times are log time in ms."""

    waiting: int
    """The total number of waiters."""
    waiters: list[tuple[int, str, int]]
    """The first waiters in order of arrival, as (session, client name, start of the wait)."""
    time: int
    """The current log time."""


class WaitList(Generic[T]):
    """Waiting requests in order of arrival. `all` maps (session, request) to the request's data.

    - `_requests` indexes exactly the keys of `all`, by session.
    """

    __slots__ = ("_requests", "all")

    def __init__(self) -> None:
        self.all: dict[tuple[int, int], T] = {}
        self._requests: dict[int, set[int]] = {}

    def __len__(self) -> int:
        return len(self.all)

    def check_new(self, session: int, request: int) -> None:
        """Raise BadCommand if this request is already waiting."""
        if (session, request) in self.all:
            raise BadCommand(f"request {request} of session {session} is waiting already")

    def check_room(self) -> None:
        """Raise LimitExceeded if the list is full."""
        if len(self.all) >= WAITERS_MAX:
            raise LimitExceeded(f"{WAITERS_MAX} wait for this already: try again later")

    def add(self, session: int, request: int, wanted: T) -> None:
        """Add a request."""
        self.all[session, request] = wanted
        self._requests.setdefault(session, set()).add(request)

    def remove(self, session: int, request: int) -> T | None:
        """Remove a request and return its data, or None if it was not waiting."""
        wanted = self.all.pop((session, request), None)
        if wanted is not None:
            requests = self._requests[session]
            requests.remove(request)
            if not requests:
                del self._requests[session]
        return wanted

    def count(self, session: int) -> int:
        """Return how many requests a session has."""
        return len(self._requests.get(session, ()))

    def of_session(self, session: int) -> list[int]:
        """Return the numbers of a session's requests, in order."""
        return sorted(self._requests.get(session, ()))


class _Wants(WaitList[list[Any]]):
    """A wait list that can find requests by the value that they wait for, called `wanted`.

    Each request's data is [log time at which the wait began, wanted].

    - `_alike` indexes every request whose `wanted` value is not None.
    """

    __slots__ = ("_alike",)

    def __init__(self) -> None:
        super().__init__()
        # The keys are encoded values, because Python's equality is unsuitable: a tuple returns from
        # a snapshot as a list, and True equals 1.
        self._alike: dict[bytes, dict[tuple[int, int], None]] = {}

    def alike(self, wanted: object) -> Iterable[tuple[int, int]]:
        """Return the requests that wait for this value, in order of arrival."""
        return self._alike.get(pack(wanted), ())

    def add(self, session: int, request: int, wanted: list[Any]) -> None:
        """Add a request."""
        super().add(session, request, wanted)
        if wanted[1] is not None:
            self._alike.setdefault(pack(wanted[1]), {})[session, request] = None

    def remove(self, session: int, request: int) -> list[Any] | None:
        """Remove a request and return its data, or None if it was not waiting."""
        found = super().remove(session, request)
        if found is not None and found[1] is not None:
            key = pack(found[1])
            del self._alike[key][session, request]
            if not self._alike[key]:
                del self._alike[key]
        return found


class WaitingMachine(WatchedMachine):
    """Base class of machines with commands that complete later.

    Such a command takes a `request`. To defer its result, it calls `let_wait()` and returns `None`.
    """

    kinds_taken = frozenset({"done"})

    def __init__(self, config: Mapping[str, Any]) -> None:
        super().__init__(config)
        self._waits: WaitList[Any] = _Wants()
        """The waiting requests. Subclasses may test its truth and take its `len()`."""

    # For subclasses

    def let_wait(self, context: Context, request: int, wanted: Any = None) -> None:
        """Keep the calling session's request waiting until `answer()` completes it.

        Args:
            context: The context of the current log entry.
            request: The request number that the client chose.
            wanted: Plain data by which `answer_all()` can select the request.
        """
        self._waits.check_new(context.session, request)
        self._waits.check_room()
        context.accept()
        self._waits.add(context.session, request, [context.time, wanted])

    def answer_now(self, context: Context, request: int, answer: T) -> tuple[T, int] | None:
        """Complete the calling session's request without waiting.

        Args:
            context: The context of the current log entry.
            request: The request number that the client chose.
            answer: The result for the client, as plain data.

        Returns:
            The value that the command should return.
        """
        # The high bits mark a request of a `wait_any` call. Record its completion, so that the
        # call's other requests are not fulfilled too. An ordinary request changes no state.
        if request >> NUMBER_BITS:
            if not context.lives(context.session, request):
                return None
            context.accept()
            context.fulfilled(context.session, request)
        return answer, context.index

    def answer(self, context: Context, session: int, request: int, answer: object) -> None:
        """Complete a waiting request, if its session still wants it.

        Args:
            context: The context of the current log entry.
            session: The session ID.
            request: The request number that the client chose.
            answer: The result for the client, as plain data.
        """
        self._waits.remove(session, request)
        if context.lives(session, request):
            context.fulfilled(session, request)
            context.publish(session, "done", [request, answer], keep=True)
        else:
            context.worked(1)

    def count_claims(self) -> int:
        """Return the number of waiting requests."""
        return len(self._waits)

    def answer_all(self, context: Context, answer: object, wanted: object = None) -> None:
        """Complete all waiting requests, or a selection.

        Args:
            context: The context of the current log entry.
            answer: The result for the client, as plain data.
            wanted: Select the requests that passed this to `let_wait()`. The cost is proportional
                to their number.
        """
        assert isinstance(self._waits, _Wants), "a subclass has a list of its own"
        found = [*(self._waits.all if wanted is None else self._waits.alike(wanted))]
        context.worked(len(found))
        for session, request in found:
            self.answer(context, session, request, answer)

    def absent(self, context: Context) -> list[tuple[int, int]]:
        """Return the requests that are still stored but no longer wanted.

        Either their session has ended, or another request of their `wait_any()` call has completed.

        Args:
            context: The context of the current log entry.
        """
        context.worked(len(self._waits))
        return [one for one in self._waits.all if not context.lives(*one)]

    def gone(self, context: Context) -> None:
        """React to waiters that withdrew or whose sessions ended. Override it as needed.

        Args:
            context: The context of the current log entry.
        """

    def waiters(self, context: QueryContext) -> WaitersState:
        """Return the waiters as plain data, for `describe()`.

        Args:
            context: The context of the current log entry.
        """
        first = [
            (session, context.client_name(session), since)
            for (session, _), (since, _) in islice(self._waits.all.items(), LISTED_MAX)
        ]
        return {"waiting": len(self._waits), "waiters": first, "time": context.time}

    # Commands and hooks that all subclasses inherit

    @command
    @frees
    @needs("read")
    def withdraw(self, context: Context, request: int) -> bool:
        """Withdraw one of the calling session's requests.

        Args:
            context: The context of the current log entry.
            request: The request number that the client chose.

        Returns:
            Whether it was still waiting.
        """
        if (context.session, request) not in self._waits.all:
            return False
        context.accept()
        self._waits.remove(context.session, request)
        self.gone(context)
        return True

    def owned_by(self, session: int) -> dict[str, int]:
        """Count the session's waiting requests.

        If the resource is a `Counter`, these waits also count towards quotas.
        """
        return {"waits": self._waits.count(session)}

    def session_ended(self, context: Context, session: int) -> None:
        """Remove the session's waiting requests and subscriptions."""
        super().session_ended(context, session)
        requests = self._waits.of_session(session)
        for request in requests:
            self._waits.remove(session, request)
        context.worked(len(requests))
        if requests:
            self.gone(context)

    def waits(self) -> Iterator[list[Any]]:
        """Iterate over the waiting requests as plain data, for `state()`."""
        return ([*key, *wanted] for key, wanted in self._waits.all.items())

    def load_waits(self, data: list[Any]) -> None:
        """Restore the waiting requests.

        Args:
            data: The items that `waits()` produced.
        """
        for session, request, *wanted in data:
            self._waits.add(session, request, wanted)
