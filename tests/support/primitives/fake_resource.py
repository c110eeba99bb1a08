"""A fake resource handle over a bare machine, with only the guarantees that proxies may rely on.

A test can act for other sessions in `meanwhile`. It is called before each command or query takes
effect, and again before the caller gets the result. Events are delivered as
`client/resource.py` promises: in log order, before any result with a higher index, and before
reads at their own index.
"""

from __future__ import annotations

import asyncio
import itertools
import sys
from collections.abc import Awaitable, Callable
from random import Random
from types import SimpleNamespace
from typing import Any

from anyio.lowlevel import checkpoint

from folkmoot.client.resource import name_of
from folkmoot.client.session.effects import StateChange
from folkmoot.client.session.events import LAST_EVENTS, Event
from folkmoot.client.session.requests import Ending, RequestTable
from folkmoot.core.config import ClientConfig, LimitsConfig
from folkmoot.core.errors import OutcomeUnknown, SessionExpired
from folkmoot.core.protocol.codec import pack
from folkmoot.core.state.machine import Machine
from folkmoot.core.types import ConnectionState, Consistency
from folkmoot.runtime.backend import running_backend
from tests.support.primitives.harness import Harness

_TASKS = set()


def _start_task(function):
    if running_backend() == "trio":
        sys.modules["trio"].lowlevel.spawn_system_task(function)
    else:
        _TASKS.add(task := asyncio.create_task(function()))
        task.add_done_callback(_TASKS.remove)


class FakeCall:
    """A command that runs only when it is first awaited."""

    def __init__(self, run: Callable[[], Awaitable[Any]]) -> None:
        self.waiter = self
        self.number, self.sequence, self.index, self.error = 1, 1, 1, None
        self.answered, self.may_be_applied = False, True
        self._run = run
        self._answers: list[Any] = []

    async def wait(self) -> Any:
        if not self._answers:
            self._answers.append(await self._run())
        return self._answers[0]

    def withdraw(self):
        return False


class FakeResource:
    """A fake resource handle for one session. Handles that share a harness share its machine."""

    def __init__(self, harness: Harness, session: int = 1, name: str = "fake") -> None:
        self.harness = harness
        self.session = session
        self.name = name
        self.target = object()
        self.type_name = harness.kind.type_name
        self.client = SimpleNamespace(
            events_complete_at=0,
            turned_at=0.0,
            directory=SimpleNamespace(query=self._owes_resync),
            requests=RequestTable(SimpleNamespace(outbox={})),
            core=SimpleNamespace(feature_level=0),
            unreported={},
            random=Random(1),
            numbers=itertools.count(1),
            config=ClientConfig(),
            limits=LimitsConfig(),
            check_process=lambda: None,
            check_running=lambda: None,
            start_task=_start_task,
            check_alone=lambda what: None,
            describe_connection=lambda: "no connection",
        )
        self.meanwhile: Callable[[], None] = lambda: None
        self.events_seen = 0
        """The number of events delivered to this resource."""
        self.issued: list[str] = []
        self._delivered = 0

    async def command(
        self, operation: Any, *args: Any, timeout: Any = None, fence: Any = None
    ) -> Any:
        session = self.session
        self.issued.append(name_of(operation, "command"))
        self.meanwhile()
        if session != self.session:  # the session ended before the command was sent
            await checkpoint()
            raise SessionExpired("the session ended before this was sent")
        answer = self.harness.command(session, name_of(operation, "command"), *args)
        self.deliver()
        self.meanwhile()
        await checkpoint()
        if session != self.session:  # the session ended before the result arrived
            raise OutcomeUnknown("the session ended before the answer came")
        return answer

    async def query(
        self,
        operation: Any,
        *args: Any,
        consistency: Consistency = Consistency.LINEARIZABLE,
        at_least: int = 0,
        timeout: Any = None,
    ) -> tuple[Any, int]:
        self.meanwhile()
        assert self.harness.index >= at_least
        answer = (
            self.harness.query(self.session, name_of(operation, "query"), *args),
            self.harness.index,
        )
        self.deliver()
        self.meanwhile()
        await checkpoint()
        return answer

    async def _owes_resync(self, *_: Any, **options: Any) -> tuple[bool, int]:
        return False, self.harness.index

    def send(self, operation: Any, *args: Any, fence: Any = None) -> FakeCall | None:
        if name_of(operation, "command") in ("wait_for", "subscribe"):
            return FakeCall(lambda: self.command(operation, *args))
        self.issued.append(name_of(operation, "command"))
        self.harness.command(self.session, name_of(operation, "command"), *args)
        self.deliver()
        return None

    def undo(self, operation: Any, *args: Any) -> None:
        self.send(operation, *args)

    # Events and faults that a test can trigger

    def deliver(self) -> None:
        """Deliver the session's events that have been published but not yet delivered."""
        events = self.harness.events
        while self._delivered < len(events):
            event = events[self._delivered]
            self._delivered += 1
            if event.session == self.session:
                self.tell(event.index, event.kind, event.payload)

    def tell(self, index: int, kind: str, payload: Any = None) -> None:
        self.events_seen += 1
        if kind in LAST_EVENTS:
            self.client.requests.resource_ended(self, Ending(kind, index, payload))
        else:
            self.client.requests.publish(self, Event(index, kind, payload, len(pack(payload))))

    def cut(self) -> None:
        """Simulate an overflow: drop undelivered events, end subscriptions and send a resync."""
        self._delivered = len(self.harness.events)
        self.harness.cut(self.session)
        self.tell(self.harness.index, "resync")

    def lose_session(self) -> None:
        """End the session, and continue with a new one."""
        self._delivered = len(self.harness.events)
        self.harness.end(self.session)
        self.session += 100
        self.state(ConnectionState.EXPIRED)
        self.state(ConnectionState.CONNECTED)

    def state(self, state: ConnectionState) -> None:
        self.client.requests.state_changed(StateChange(state, "the test", self.session))


def resource_of(kind: type[Machine]) -> Any:
    """Return a fake resource with its own machine, typed as `Any` so that proxies accept it."""
    return FakeResource(Harness(kind))
