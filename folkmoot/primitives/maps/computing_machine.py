"""Lets one caller compute a map's missing value while others wait. `_computing.py` is the client.

Pure: no I/O, no clock, no randomness.

    commands   folkmoot_compute(request, key) -> [outcome, revision], or nil if the caller must wait
               folkmoot_store(request, key, value, ttl) -> revision, or nil if it comes too late
               folkmoot_stop_waiting(request) -> whether it was waiting
               folkmoot_end_computing(request, failure)
    queries    folkmoot_computations(key or nil) -> the running computations
    events     done [request, outcome]

An outcome is true if the caller is to compute the value, false if it is to read the key again, or
the text of a failure, which only clients of 0.10.0 send. A computation ends with any write or
deletion of its key, even if the key is absent, and its result is then discarded. It also ends with
its session. The waiters then ask again, and the first of them takes over.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from itertools import islice
from typing import Annotated, Any, TypedDict

from folkmoot.core.state.contract.signature import Key, Request, Size, Value
from folkmoot.core.state.machine import Context, QueryContext, command, frees, query
from folkmoot.primitives.base.waiting_machine import LISTED_MAX, WaitList
from folkmoot.primitives.maps._expiry import TimeToLive
from folkmoot.primitives.maps.history_machine import HistoryMachine

COMPUTING_COMMANDS = frozenset(
    {"folkmoot_compute", "folkmoot_store", "folkmoot_stop_waiting", "folkmoot_end_computing"}
)
FAILURE_BYTES_MAX = 256
START_TIME_LEVEL = 10
"""From this feature level, a computation records when it began."""
_Caller = tuple[int, int]
"""A session and its request."""
_HISTORY_FIELDS = 3
"""The length of the base class's `remainder`."""


class ComputationState(TypedDict):
    """A running computation, as `folkmoot_computations` reports it."""

    key: str
    session: int
    client: str
    running_ms: int | None
    """None if it began below START_TIME_LEVEL."""
    waiting: int


class Computations(WaitList[str]):
    """The callers that compute or await a value. `all` maps each to its key.

    - `by_key` lists the same callers, in order of arrival. The first of a key is computing.
    - `started` has the log time at which a computation began, and only for keys in `by_key`.
    """

    __slots__ = ("by_key", "started")

    def __init__(self) -> None:
        super().__init__()
        self.by_key: dict[str, dict[_Caller, None]] = {}
        self.started: dict[str, int] = {}

    def add(self, session: int, request: int, wanted: str) -> None:
        """Add a caller."""
        super().add(session, request, wanted)
        self.by_key.setdefault(wanted, {})[session, request] = None

    def remove(self, session: int, request: int) -> str | None:
        """Remove a caller, and return its key if it had one."""
        key = super().remove(session, request)
        if key is not None:
            del self.by_key[key][session, request]
            if not self.by_key[key]:
                del self.by_key[key]
                self.started.pop(key, None)
        return key

    def is_computing(self, caller: _Caller) -> bool:
        """Return whether a caller is the first of its key."""
        return caller in self.all and next(iter(self.by_key[self.all[caller]])) == caller

    def snapshot(self) -> list[list[Any]]:
        """Return [session, request, key] for each caller, plus any start time if it computes."""
        rows: dict[_Caller, list[Any]] = {one: [*one, key] for one, key in self.all.items()}
        for key, time in self.started.items():
            rows[next(iter(self.by_key[key]))].append(time)
        return list(rows.values())

    def restore(self, rows: list[list[Any]]) -> None:
        """Load the result of `snapshot`."""
        for session, request, key, *started in rows:
            self.add(session, request, key)
            if started:
                self.started[key] = started[0]


class ComputingMachine(HistoryMachine):
    """The base class of `MapMachine` that tracks the values being computed."""

    _folkmoot_computing: Computations | None = None
    """None unless a value is being computed."""
    _owners: Mapping[str, int]
    contains: Callable[..., bool]
    set: Callable[..., int]

    def __init_subclass__(cls) -> None:
        super().__init_subclass__()
        cls.has_record = cls.remainder is not ComputingMachine.remainder

    @command
    def folkmoot_compute(
        self, context: Context, request: Request, key: Key
    ) -> tuple[bool, int] | None:
        """Let the caller compute a missing key's value, or wait for the caller that does."""
        if self.contains(context, key):
            return False, context.index
        callers = self._folkmoot_computing or Computations()
        callers.check_new(context.session, request)
        callers.check_room()
        context.accept()
        if not self.has_record:
            context.folkmoot_track_record()
        self._folkmoot_computing, self.has_record = callers, True
        callers.add(context.session, request, key)
        if len(callers.by_key[key]) > 1:
            return None
        if context.folkmoot_level >= START_TIME_LEVEL:
            callers.started[key] = context.time
        return True, context.index

    @command
    def folkmoot_store(
        self, context: Context, request: Request, key: Key, value: Value, ttl: TimeToLive
    ) -> int | None:
        """Set a key to the value that the caller has computed, unless the computation has ended."""
        callers, caller = self._folkmoot_computing, (context.session, request)
        if not (callers and callers.is_computing(caller) and callers.all[caller] == key):
            return None
        revision = self.set(context, key, value, ttl)
        if key not in self._owners:  # or else `set` has done so
            context.restate("set", key, value, ttl)
        return revision

    @command
    @frees
    def folkmoot_stop_waiting(self, context: Context, request: int) -> bool:
        """Remove a request that waits for another caller's value. Return whether there was one."""
        callers, caller = self._folkmoot_computing, (context.session, request)
        if not callers or caller not in callers.all or callers.is_computing(caller):
            return False
        context.accept()
        callers.remove(*caller)
        return True

    @command
    @frees
    def folkmoot_end_computing(
        self, context: Context, request: int, failure: Annotated[str, Size(FAILURE_BYTES_MAX)] = ""
    ) -> None:
        """End a request. If it was computing, the waiters get `failure`, or else take over."""
        callers, caller = self._folkmoot_computing, (context.session, request)
        if callers and callers.is_computing(caller):
            self._folkmoot_interrupt(context, [callers.all[caller]], failure)
        else:
            self.folkmoot_stop_waiting(context, request)

    @query
    def folkmoot_computations(
        self, context: QueryContext, key: str | None
    ) -> list[ComputationState]:
        """Describe the computation of one key, or else the oldest LISTED_MAX computations."""
        callers = self._folkmoot_computing or Computations()
        keys = islice(callers.by_key, LISTED_MAX) if key is None else callers.by_key.keys() & {key}
        found: list[ComputationState] = []
        for one in keys:
            (session, _), started = next(iter(callers.by_key[one])), callers.started.get(one)
            found.append(
                ComputationState(
                    key=one,
                    session=session,
                    client=context.client_name(session),
                    running_ms=None if started is None else context.time - started,
                    waiting=len(callers.by_key[one]) - 1,
                )
            )
        return found

    def owned_by(self, session: int) -> dict[str, int]:
        """Count the values that the session is computing. The result is empty if there is none."""
        callers = self._folkmoot_computing or Computations()
        count = sum(callers.is_computing((session, one)) for one in callers.of_session(session))
        return {"computations": count} if count else {}

    def session_ended(self, context: Context, session: int) -> None:
        """End the session's subscriptions, computations and waits."""
        self.cut_subscriptions(context, session)
        if callers := self._folkmoot_computing:
            for request in callers.of_session(session):
                if callers.is_computing((session, request)):
                    self._folkmoot_interrupt(context, [callers.all[session, request]])
                else:
                    callers.remove(session, request)

    def remainder(self) -> Any:
        """Return the settings and history, and any callers that compute or await a value."""
        history = super().remainder()
        if not self._folkmoot_computing:
            return history
        callers = self._folkmoot_computing.snapshot()
        return [*(history or ()), callers]  # nesting the history could exceed the codec's depth

    def restore_remainder(self, data: Any) -> None:
        """Load the result of `remainder`."""
        self.has_record = True
        if data is not None and len(data) != _HISTORY_FIELDS:
            *data, callers = data
            self._folkmoot_computing = Computations()
            self._folkmoot_computing.restore(callers)
        if data:
            super().restore_remainder(data)

    def _folkmoot_interrupt(self, context: Context, keys: Iterable[str], failure: str = "") -> None:
        """End any computations of these keys, and tell their waiters."""
        callers = self._folkmoot_computing
        if callers is None:
            return
        for key in [key for key in keys if key in callers.by_key]:
            context.accept()
            computing, *waiting = callers.by_key[key]
            callers.remove(*computing)
            context.worked(1 + len(waiting))
            for session, request in waiting:
                callers.remove(session, request)
                context.publish(session, "done", [request, failure or False], keep=True)
        if not callers:
            self._folkmoot_computing = None

    def _folkmoot_interrupt_all(self, context: Context, prefix: str) -> None:
        """End the computations of all keys with a prefix."""
        if self._folkmoot_computing:
            keys = self._folkmoot_computing.by_key
            context.worked(len(keys) // 16)
            self._folkmoot_interrupt(context, [key for key in keys if key.startswith(prefix)])
