"""A deliberately simple reference model of the multiplexer, with scans in place of indexes.

It takes entries as plain Python data instead of encoded batches, and keeps every result. It uses
the same `Scratch` machines as the multiplexer, because they are not under test.
"""

import copy
from collections.abc import Iterable
from typing import Any

import attrs

from folkmoot.core.config import LimitsConfig
from folkmoot.core.errors import CommandError
from folkmoot.core.protocol.codec import pack
from folkmoot.core.state.machine import Machine
from tests.support.core.scratch import REGISTRY


@attrs.define(eq=False)
class TwinSession:
    secret: bytes
    timeout: int
    seen: int
    opened: int
    sequence: int = 0
    low_water: int = 0
    acked: int = 0
    answers: dict[int, list[Any]] = attrs.field(factory=dict)
    """Sequence -> [index, value, error code or None]."""
    batches: list[list[Any]] = attrs.field(factory=list)
    """Unacknowledged events, as [log index, the previous batch's index, [[event, resource], ...]].

    `resource` is the resource's ID, or 0 for an event that must be kept even in an overflow.
    """
    last: int = 0
    lost: list[int] = attrs.field(factory=list)
    """Resources whose events were dropped in an overflow. The session has yet to get the "resync"
    event that reports each loss.
    """


@attrs.define(eq=False)
class TwinResource:
    name: str
    type_name: str
    config: dict[str, Any]
    machine: Machine
    sessions: set[int] = attrs.field(factory=set)


class Refused(Exception):
    """Carries the error code of a `CommandError` that the real multiplexer would raise."""

    def __init__(self, code: str) -> None:
        self.code = code


class Twin:
    """The model's whole state. It also serves as the `Context` of its machines."""

    version = 1
    epoch = 0

    def __init__(self, limits: LimitsConfig) -> None:
        self.limits = limits
        self.index = self.time = self.floor = self.session = self.resource = 0
        self.sessions: dict[int, TwinSession] = {}
        self.resources: dict[int, TwinResource] = {}
        self.deadlines: dict[tuple[int, str], int] = {}
        self.overflowed: dict[int, set[int]] = {}
        self.ended: list[list[Any]] = []
        self.leaving: dict[int, TwinSession] = {}
        """Sessions that were ended for too many unread events. They keep their grants until their
        timeout passes, because their clients may still rely on them.
        """
        self.is_first = False
        """Whether the next entry begins a batch."""

    # -- the `Context` interface

    def publish(
        self, sessions: int | Iterable[int], kind: str, payload: Any = None, *, keep: bool = False
    ) -> None:
        event = pack([self.resource, kind, payload])
        for session_id in [sessions] if isinstance(sessions, int) else list(sessions):
            session = self.sessions.get(session_id)
            if session is None:
                continue
            if session_id in self.overflowed and not keep and self.over(session):
                self.overflowed[session_id].add(self.resource)
                continue
            if self.resource in session.lost and not keep:
                continue
            if not session.batches or session.batches[-1][0] != self.index:
                session.batches.append([self.index, session.last, []])
                session.last = self.index
            session.batches[-1][2].append([event, 0 if keep else self.resource])
            if self.over(session):
                self.overflowed.setdefault(session_id, set())

    def set_deadline(self, key: str, time: int) -> None:
        self.deadlines[self.resource, key] = max(0, time)

    def postpone_deadline(self, key: str, milliseconds: int) -> None:
        raise AssertionError("Scratch postpones no deadlines")

    def clear_deadline(self, key: str) -> None:
        self.deadlines.pop((self.resource, key), None)

    def clear_deadlines(self) -> None:
        raise AssertionError("Scratch clears them one by one")

    def retain(self, count: int = 1) -> None:
        raise AssertionError("Scratch owns no items")

    def accept(self) -> None: ...

    def restate(self, name: str, *args: object) -> None:
        raise NotImplementedError

    def supersede(self, index: int, ordinal: int = 0) -> None:
        raise AssertionError("Scratch owns no items")

    def supersede_all(self, indexes: Iterable[int], parts: Iterable[tuple[int, int]] = ()) -> None:
        raise AssertionError("Scratch owns no items")

    def lives(self, session: int, request: int = 0) -> bool:
        return session in self.sessions

    def is_overdue(self, session: int) -> bool:
        raise AssertionError("nothing waits in Scratch")

    def fulfilled(self, session: int, request: int) -> None:
        raise AssertionError("nothing waits in Scratch")

    def note(
        self, what: str, session: int, token: int = 0, waited_ms: int = 0, why: str = ""
    ) -> None:
        pass

    def worked(self, count: int) -> None:
        raise AssertionError("Scratch is quick")

    def client_name(self, session: int) -> str:
        return "" if session not in self.sessions else "name"

    # -- entries

    def entry(self, time: int) -> None:
        """Begin an entry. The first of a batch also runs due deadlines, cleanups and resyncs."""
        self.index += 1
        self.time = time
        self.session = 0
        if not self.is_first:
            return
        self.is_first = False
        due = sorted((at, rid, key) for (rid, key), at in self.deadlines.items() if at <= time)
        for at, resource_id, key in due:
            if self.deadlines.get((resource_id, key)) == at:
                del self.deadlines[resource_id, key]
                self.resource = resource_id
                self.resources[resource_id].machine.on_deadline(self, key)
        work = [(len(one.lost), session_id) for session_id, one in self.sessions.items()]
        for session_id, one in self.leaving.items():
            if one.seen + one.timeout <= time:
                work.append((len(self._opened(session_id)), session_id))
        for count, session_id in sorted(work):
            if session_id in self.leaving:
                del self.leaving[session_id]
                self._leave(session_id)
            elif count:
                self._tell(session_id)

    def settle(self) -> None:
        """Finish an entry: handle overflowed event queues, and remove unused idle resources."""
        while self.overflowed:
            for session_id in sorted(self.overflowed):
                discarded = self.overflowed.get(session_id)
                if discarded or (discarded is not None and self.over(self.sessions[session_id])):
                    self._cut(session_id)
                # Clear the overflow mark, even if no events had to be dropped.
                self.overflowed.pop(session_id, None)
        for resource_id, resource in sorted(self.resources.items()):
            if not resource.sessions and resource.machine.idle():
                self._remove(resource_id)

    def open(self, secret: bytes, timeout: int) -> int:
        for session_id, session in self.sessions.items():
            if session.secret == secret:
                if session_id in self._unused():
                    session.opened = self.time
                session.seen = self.time
                return session_id
        if len(self.sessions) >= self.limits.sessions_max:
            if not self._unused():
                return 0
            self.end(min(self._unused()), "expired")
        self.sessions[self.index] = TwinSession(secret, timeout, self.time, self.time)
        return self.index

    def _unused(self) -> list[int]:
        """Return the sessions that have had no activity since they were opened."""
        sessions = self.sessions.items()
        return [one for one, s in sessions if s.sequence == 0 and s.seen == s.opened]

    def marks(self, session_id: int, low_water: int, event_index: int) -> bool:
        session = self.sessions.get(session_id)
        if session is None:
            return False
        session.seen = self.time
        session.low_water = max(session.low_water, min(low_water, session.sequence))
        session.acked = max(session.acked, min(event_index, session.last, self.index - 1))
        session.batches = [batch for batch in session.batches if batch[0] > session.acked]
        return True

    def expiry(self, session: TwinSession) -> int:
        return max(session.seen, self.floor) + session.timeout

    def end(self, session_id: int, reason: str, *, early: bool = False) -> None:
        if session_id not in self.sessions:
            return
        session = self.sessions.pop(session_id)
        self.overflowed.pop(session_id, None)
        if early and self._opened(session_id):
            self.leaving[session_id] = session
        else:
            self._leave(session_id)
        self.ended.append([session_id, reason, self.index])

    def _opened(self, session_id: int) -> list[int]:
        return [r for r in sorted(self.resources) if session_id in self.resources[r].sessions]

    def _leave(self, session_id: int) -> None:
        mine = self._opened(session_id)
        for resource_id in mine:
            self._lose(resource_id, session_id)
        for resource_id in mine:
            self.resources[resource_id].sessions.discard(session_id)

    def command(self, session_id: int, sequence: int, operation: list[Any]) -> list[Any]:
        """Apply, deduplicate or reject one command. Return [index, value, error code]."""
        session = self.sessions.get(session_id)
        if session is None:
            return [self.index, None, "session_expired"]
        if sequence > session.sequence + 1:  # an earlier command of its group was rejected
            return [self.index, None, "overloaded"]
        if sequence <= session.low_water:
            return [self.index, None, "result_expired"]
        if sequence <= session.sequence:
            return session.answers[sequence]
        if session.sequence - session.low_water >= self.limits.session_window:
            return [self.index, None, "overloaded"]
        self.session = session_id
        try:
            answer = [self.index, copy.deepcopy(self._do(operation)), None]
        except (CommandError, Refused) as error:
            answer = [self.index, None, error.code]
        session.sequence = sequence
        session.answers[sequence] = answer
        return answer

    # -- commands

    def _do(self, operation: list[Any]) -> Any:
        reference, name, args, *fence = operation
        for resource_id, token in fence:
            if resource_id not in self.resources:
                raise Refused("fenced")
            if not self.resources[resource_id].machine.holds_grant(token):
                raise Refused("fenced")
        if reference == 0:
            return self._directory(name, args)
        if type(reference) is int:
            if reference not in self.resources:
                raise Refused("resource_deleted")
            return self._call(reference, name, args)
        resource_id = self._find(reference[0], reference[1])
        if resource_id:
            return [resource_id, self._call(resource_id, name, args), None]
        self._create(reference[0], reference[1], reference[3])
        try:
            return [self.index, self._call(self.index, name, args), None]
        except CommandError:
            del self.resources[self.index]
            raise

    def _call(self, resource_id: int, name: str, args: list[Any]) -> Any:
        self.resource = resource_id
        resource = self.resources[resource_id]
        operation = resource.machine.commands[name]
        operation.check(args)
        answer = operation.function(resource.machine, self, *copy.deepcopy(args))
        resource.sessions.add(self.session)
        return answer

    def _find(self, name: str, type_name: str) -> int:
        for resource_id, resource in self.resources.items():
            if resource.name == name:
                if resource.type_name != type_name:
                    raise Refused("resource_type")
                return resource_id
        return 0

    def _create(self, name: str, type_name: str, config: dict[str, Any]) -> None:
        if len(self.resources) >= self.limits.resources_max:
            raise Refused("limit_exceeded")
        machine = REGISTRY.machines[type_name](config)
        self.resources[self.index] = TwinResource(name, type_name, config, machine)

    def _directory(self, command: str, args: list[Any]) -> Any:
        if command == "open":
            resource_id = self._find(args[0], args[1])
            if not resource_id:
                self._create(args[0], args[1], args[3])
                resource_id = self.index
            self.resources[resource_id].sessions.add(self.session)
            return [resource_id, None, None]
        if command == "close":
            for resource_id in sorted(set(args[0])):
                resource = self.resources.get(resource_id)
                if resource is not None and self.session in resource.sessions:
                    self._lose(resource_id, self.session)
                    resource.sessions.discard(self.session)
            return None
        if args[0] not in self.resources:
            raise Refused("resource_deleted")
        self.resource = args[0]
        self.publish(sorted(self.resources[args[0]].sessions), "deleted", keep=True)
        self._remove(args[0])
        return None

    # -- helpers

    def over(self, session: TwinSession, times: int = 1) -> bool:
        """Return whether the session's pending events, multiplied by `times`, exceed a limit."""
        events = [event for batch in session.batches for event, _ in batch[2]]
        too_many = times * len(events) > self.limits.session_events_max
        size_bytes = 100 * len(events) + sum(map(len, events))
        return too_many or times * size_bytes > self.limits.session_event_bytes_max

    def _lose(self, resource_id: int, session_id: int) -> None:
        before, self.session, self.resource = self.session, 0, resource_id
        self.resources[resource_id].machine.session_ended(self, session_id)
        self.session = before

    def _remove(self, resource_id: int) -> None:
        del self.resources[resource_id]
        self.deadlines = {k: at for k, at in self.deadlines.items() if k[0] != resource_id}

    def _cut(self, session_id: int) -> None:
        session = self.sessions[session_id]
        resources = self.overflowed.pop(session_id)
        session.last = session.acked
        batches, session.batches = session.batches, []
        for index, _, events in batches:
            resources |= {resource for _, resource in events if resource}
            kept = [[event, 0] for event, resource in events if not resource]
            if kept:
                session.batches.append([index, session.last, kept])
                session.last = index
        session.lost += sorted(resources - set(session.lost))
        session.lost = [one for one in session.lost if one in self.resources]
        self._tell(session_id)
        if self.over(session):
            self.end(session_id, "expired", early=True)

    def _tell(self, session_id: int) -> None:
        """Report dropped events with "resync" events, while the queue is at most half full."""
        session = self.sessions[session_id]
        while session.lost and not self.over(session, times=2):
            self.resource = session.lost[0]
            resource = self.resources.get(self.resource)
            if resource is not None:
                if session_id in resource.sessions:
                    resource.machine.cut_subscriptions(self, session_id)
                self.publish(session_id, "resync", keep=True)
            session.lost.pop(0)
