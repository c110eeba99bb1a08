"""The main workload: random operations on counters, maps, a topic, locks and an election.

Each step issues one operation or a small burst. Locks and elections are used as their proxies use
them: claim, wait for the grant, make fenced writes for a while, and release. A claim is sometimes
withdrawn while it waits, or just as it is granted.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

import attrs

from folkmoot.client.session.events import Event
from folkmoot.client.session.pipeline import Command, Scope
from folkmoot.client.session.queries import Query
from folkmoot.client.session.resources import Target
from folkmoot.core.errors import (
    CommandError,
    FolkmootError,
    LeaseLost,
    LimitExceeded,
    Overloaded,
    PermissionDenied,
    SessionEnded,
)
from folkmoot.core.types import Consistency
from tests.search.sim.across import AcrossWork
from tests.search.sim.every_primitive import PrimitiveWork
from tests.search.sim.fragile import FragileWork
from tests.search.sim.keyed_writes import KeyedWork
from tests.search.sim.leases import LeaseWork
from tests.search.sim.map_history import start_history_work
from tests.support.tables import TABLES

if TYPE_CHECKING:
    from tests.search.sim.client import SimClient

COUNTERS = ("hits", "misses")
KEYS = ("a", "b", "c")
OPEN_CALLS_MAX = 24
"""An application skips its steps while at least this many of its calls are pending."""


class Call(Command):
    """An application's command, with a callback (`then`) for its result."""

    __slots__ = ("args", "begun_at", "client", "is_cancelled", "name", "scope", "then")

    def __init__(
        self,
        client: SimClient,
        target: Target,
        name: str,
        args: tuple[Any, ...],
        then: Callable[[Call], None] | None = None,
        fence: Scope | None = None,
    ) -> None:
        super().__init__(target, name, args, fence)
        self.scope = fence
        self.client = client
        self.name = name
        self.args = args
        self.then = then
        self.is_cancelled = False
        self.begun_at = client.world.scheduler.now

    @property
    def was_dropped(self) -> bool:
        """Whether a server replaced this command with a cancellation marker, so it never ran."""
        return str(self.error) == "cancelled"

    @property
    def was_decided(self) -> bool:
        """Whether the command was applied: it succeeded, or the replicated state rejected it."""
        return self.error is None or isinstance(self.error, CommandError | LeaseLost)

    def finished(self) -> None:
        self.client.application.on_answer(self)


class Ask(Query):
    """An application's query."""

    __slots__ = ("args", "begun_at", "behind", "client", "floor", "name")

    def __init__(
        self,
        client: SimClient,
        target: Target,
        name: str,
        args: tuple[Any, ...],
        consistency: Consistency,
    ) -> None:
        super().__init__(target, name, args, consistency)
        self.client = client
        self.name = name
        self.args = args
        self.begun_at = client.world.scheduler.now
        self.floor = 0
        """The lowest log index at which the query may be served. `ReadsSeeTheirPast` sets it."""
        self.behind: Call | None = None
        """The last command that the application issued before this query."""

    @property
    def was_refused(self) -> bool:
        """Whether overload or a tenant's policy rejected the query. See `checks/policy.py`."""
        is_by_policy = isinstance(self.error, PermissionDenied | LimitExceeded)
        return isinstance(self.error, Overloaded) or (is_by_policy and self.client.is_tenant)

    def finished(self) -> None:
        self.client.application.on_answer(self)


@attrs.define(eq=False)
class Claim:
    """One application's view of its claim on a lock or an election."""

    target: Target
    state: str = "idle"
    """One of "idle", "asked" (no response yet), "waiting" (queued for the grant), "held" and
    "leaving" (being released or withdrawn).
    """
    request: int = 0
    token: int = 0


class Application:
    """Issues the workload through one client, and reports the results to the checkers."""

    def __init__(self, client: SimClient, rng: random.Random) -> None:
        self.client = client
        self.rng = rng
        self.is_draining = False
        self.pending: dict[Call | Ask, None] = {}
        """Calls that have no answer yet."""
        self.last_call: Call | None = None
        make = client.core.targets.make
        self.counters = [make(name, "counter", 1, {}) for name in COUNTERS]
        self.pair = [make(name, "counter", 1, {}) for name in ("left", "right")]
        """Two counters that are only incremented in one transaction, and so must stay equal."""
        self.map = make("map", "map", 1, {})
        self.guarded = make("guarded", "map", 1, {})
        self.topic = make("topic", "topic", 1, {"count": 5})
        self.claims = [
            Claim(make("lock", "lock", 1, {})),
            Claim(make("slow lock", "lock", 1, {"lock_delay_ms": 100})),
            Claim(make("election", "election", 1, {})),
        ]
        self._request = 0
        self._written = 0
        self._across = AcrossWork(self)
        self.primitives = PrimitiveWork(self)
        self._leases = LeaseWork(self)

    def start(self) -> None:
        self._step_later()
        FragileWork(self).start()
        self.primitives.start()
        self._across.start()
        self._leases.start()
        start_history_work(self)
        KeyedWork(self).start()
        self.repeat(self.client.world.options.upgrade_rate * 5, self._use_till)

    def repeat(self, rate: float, act: Callable[[], None]) -> None:
        """Call `act` at random times, about `rate` a second, until a crash or `drain`.

        A call is skipped if the client is paused or has too many pending operations.
        """
        client = self.client

        def step() -> None:
            if client.is_alive and not self.is_draining:
                self.repeat(rate, act)
                if not client.is_paused and len(self.pending) < OPEN_CALLS_MAX:
                    act()
                    client.wake()

        if rate:
            client.world.scheduler.after(self.rng.expovariate(rate), step)

    def drain(self) -> None:
        """Stop starting new work, and release all locks and leaderships."""
        self.is_draining = True
        for claim in self.claims:
            if claim.state == "held":
                self._release(claim)
        self._across.drain()
        self.client.wake()

    @property
    def is_idle(self) -> bool:
        """Whether every call has ended and nothing is claimed."""
        return not self.pending and all(claim.state == "idle" for claim in self.claims)

    # -- steps ---------------------------------------------------------------------------------

    def _step_later(self) -> None:
        options = self.client.world.options
        mean_s = options.clients * (1 + options.burst) / 2 / options.work_rate
        self.client.world.scheduler.after(self.rng.expovariate(1 / mean_s), self._step)

    def _step(self) -> None:
        client = self.client
        if not client.is_alive or self.is_draining:
            return
        self._step_later()
        if client.is_paused or len(self.pending) >= OPEN_CALLS_MAX:
            return
        options = client.world.options
        for _ in range(self.rng.randint(1, options.burst)):
            if self.rng.random() < options.read_part:
                self._read()
            else:
                self.rng.choices(
                    (self._count, self._write, self._claim, self._publish, self._subscribe),
                    (5, 4, 4, 1, 1),
                )[0]()
        client.wake()

    def _read(self) -> None:
        rng = self.rng
        levels = [Consistency.LINEARIZABLE, Consistency.SEQUENTIAL]
        if self.client.world.options.uses_leases:
            levels.append(Consistency.LEASE)
        consistency = rng.choice(levels)
        if rng.random() < 0.6:
            self._ask(rng.choice(self.counters), "get", (), consistency)
        else:
            self._ask(self.map, "get", (rng.choice(KEYS),), consistency)

    def _count(self) -> None:
        rng = self.rng
        counter = rng.choice(self.counters)
        kind = rng.random()
        if rng.random() < 0.2:
            self._count_both()
            return
        if kind < 0.8:
            self._call(counter, "add", (1,))
        elif kind < 0.9:
            self._call(counter, "add", (rng.randint(-3, 5),))
        else:
            self._request += 1
            self._call(counter, "wait_for", (self._request, rng.randint(0, 200), None))

    def _count_both(self) -> None:
        """Increment both counters of `pair` in a transaction, which is sometimes made to fail."""
        parts: list[tuple[Target, str, tuple[Any, ...]]] = [
            (target, "add", (1,)) for target in self.rng.sample(self.pair, 2)
        ]
        if self.rng.random() < 0.3:
            # This write expects a key version that never exists, so the transaction fails.
            refused = self.map, "set", ("a", b"", -1, 1 << 40)
            parts.insert(self.rng.randrange(3), refused)
        self._together(parts)

    def _together(self, parts: list[tuple[Any, ...]]) -> list[Call]:
        """Issue a transaction. Each part has the arguments of a `Call`."""
        marker = self.client.core.targets.directory, "together", (len(parts),)
        return self._in_one_frame([marker, *parts])[1:]

    def _in_one_frame(self, parts: list[tuple[Any, ...]]) -> list[Call]:
        """Issue a marker and its commands. Each part has the arguments of a `Call`."""
        calls = [Call(self.client, *one) for one in parts]
        self.pending.update(dict.fromkeys(calls))
        self.last_call = calls[-1]
        self.client.core.pipeline.issue_together(calls)
        return calls

    def _write(self) -> None:
        rng = self.rng
        self._written += 1
        value = f"{self.client.name}.{self.client.life}.{self._written}".encode()
        kind = rng.random()
        if kind < 0.5:
            self._call(self.map, "set", (rng.choice(KEYS), value))
        elif kind < 0.6:
            self._write_many(value)
        elif kind < 0.7:
            self._call(self.map, "delete", (rng.choice(KEYS),))
        elif kind < 0.8:
            self._call(self.map, "create", (rng.choice(KEYS), value))
        else:
            self._call(self.map, "set", ("short", value, rng.randint(50, 1500)))

    def _write_many(self, value: bytes) -> None:
        """Set several keys in one command. They later expire or are overwritten separately."""
        rng = self.rng
        if rng.random() < 0.5:
            self._call(self.map, "set_many", (dict.fromkeys(KEYS[1:], value),))
            return
        padded = value + bytes(self.client.world.options.padding)
        keys = [f"more {rng.randint(0, 30)}" for _ in range(rng.randint(1, 4))]
        ttl = rng.choice((0, -1, rng.randint(50, 5000)))
        self._call(self.map, "set_many", (dict.fromkeys(keys, padded), ttl))

    def _use_till(self) -> None:
        """Call `Till`, the state machine of upgrade runs. Only its new release has `refund`."""
        till = self.client.core.targets.make("till", "till", 1, {})
        self._call(till, "refund" if self.rng.random() < 0.15 else "sell", ())

    def _publish(self) -> None:
        self._written += 1
        self._call(self.topic, "publish", (f"{self.client.name} says {self._written}".encode(),))

    def _subscribe(self) -> None:
        target = self.rng.choice([self.map, self.topic, self.claims[0].target, self.counters[0]])
        name = self.rng.choice(("subscribe", "subscribe", "unsubscribe"))
        self._call(target, name, ("prefix", ""))

    # -- claims --------------------------------------------------------------------------------

    def _claim(self) -> None:
        claim = self.rng.choice(self.claims)
        locks = self.claims[:2]
        if self.rng.random() < 0.2 and all(one.state == "idle" for one in locks):
            self._ask_for_both(locks)
        elif claim.state == "idle":
            if claim.token and self.rng.random() < 0.2:
                self._fenced_write(claim)  # with the stale token of an earlier grant
            self._ask_for(claim)
        elif claim.state == "waiting" and self.rng.random() < 0.4:
            self._withdraw(claim)
        elif claim.state == "held":
            self._fenced_write(claim)

    def _ask_for(self, claim: Claim) -> None:
        self._request += 1
        claim.state, claim.request, claim.token = "asked", self._request, 0
        timeout_ms = self.rng.choice((None, None, 0, 200, 1000))
        then = self._then(claim, self._on_claimed)
        if claim.target.type_name == "lock":
            self._call(claim.target, "acquire", (claim.request, timeout_ms), then)
        else:
            args = (claim.request, b"", self.rng.randint(0, 2), timeout_ms)
            self._call(claim.target, "campaign", args, then)

    def _ask_for_both(self, claims: list[Claim]) -> None:
        """Claim two locks in one transaction, in random order."""
        timeout_ms, claims = self.rng.choice((None, 0, 200, 1000)), self.rng.sample(claims, 2)
        for claim in claims:
            self._request += 1
            claim.state, claim.request, claim.token = "asked", self._request, 0
        parts: list[tuple[Target, str, tuple[Any, ...]]] = [
            (claim.target, "acquire", (claim.request, timeout_ms)) for claim in claims
        ]
        for claim, call in zip(claims, self._together(parts), strict=True):
            call.then = self._then(claim, self._on_claimed)

    def _on_claimed(self, claim: Claim, call: Call) -> None:
        value = call.value
        waits = value == 0 or (type(value) is list and len(value) == 2 and value[1] == 0)
        if call.error is not None or value == []:
            claim.state = "idle"
        elif not waits:
            self._granted(claim, value if type(value) is int else value[1])
        elif call.args[-1] == 0:
            claim.state = "idle"
        else:
            claim.state = "waiting"

    def _granted(self, claim: Claim, token: int) -> None:
        claim.state, claim.token = "held", token
        self.client.world.checks.granted(self.client, claim.target, token)
        if self.is_draining:
            self._release(claim)
            return
        if self.rng.random() < 0.5:
            self._fenced_write(claim)
        held_s = self.rng.random() * self.client.world.options.hold_s
        self.client.world.scheduler.after(held_s, self._end_hold, claim, token)

    def _end_hold(self, claim: Claim, token: int) -> None:
        client = self.client
        if not client.is_alive or claim.state != "held" or claim.token != token:
            return
        if client.is_paused:
            client.world.scheduler.after(0.1, self._end_hold, claim, token)
            return
        self._release(claim)
        client.wake()

    def _release(self, claim: Claim) -> None:
        claim.state = "leaving"
        self.client.world.checks.given_up(self.client, claim.target)
        if self.rng.random() < 0.7:
            self._call(claim.target, "release", (claim.token,), self._then(claim, self._left))
        else:
            self._withdraw(claim)

    def _withdraw(self, claim: Claim) -> None:
        claim.state = "leaving"
        self._call(claim.target, "withdraw", (claim.request,), self._then(claim, self._left))

    def _left(self, claim: Claim, call: Call) -> None:
        if isinstance(call.error, Overloaded):  # not applied, so the claim still exists
            self._withdraw(claim)
            self.client.wake()
        else:
            claim.state = "idle"

    def _then(self, claim: Claim, handle: Callable[[Claim, Call], None]) -> Callable[[Call], None]:
        request = claim.request

        def then(call: Call) -> None:
            if claim.request == request and claim.state != "idle":
                handle(claim, call)

        return then

    def _fenced_write(self, claim: Claim) -> None:
        if claim.target.known:
            self._written += 1
            value = f"{self.client.name}.{self.client.life}.{self._written}".encode()
            fence = (claim.target.id, claim.token)
            self._call(self.guarded, "set", (claim.target.name, value), fence=fence)

    # -- operations ----------------------------------------------------------------------------

    def _call(
        self,
        target: Target,
        name: str,
        args: tuple[Any, ...],
        then: Callable[[Call], None] | None = None,
        fence: Scope | None = None,
    ) -> None:
        call = Call(self.client, target, name, args, then, fence)
        self.pending[call] = None
        self.last_call = call
        self.client.core.issue(call)
        abandon = self.client.world.options.abandon
        if then is None and abandon and self.rng.random() < abandon:
            self.client.world.scheduler.after(self.rng.random() * 0.05, self._abandon, call)

    def probe(self) -> None:
        """Issue one command and one query, to show that the cluster serves this client."""
        self._call(self.counters[0], "add", (1,))
        self._ask(self.counters[0], "get", (), Consistency.LINEARIZABLE)
        self.client.wake()

    def _abandon(self, call: Call) -> None:
        """Abandon a pending call: withdraw it if it is unsent, and otherwise cancel it."""
        if call in self.pending and self.client.is_alive:
            self.client.world.trace.count("calls abandoned")
            if self.client.core.pipeline.withdraw(call):
                del self.pending[call]
            else:
                call.is_cancelled = True
                self.client.core.cancel(call)
                self.client.wake()

    def _ask(
        self, target: Target, name: str, args: tuple[Any, ...], consistency: Consistency
    ) -> None:
        ask = Ask(self.client, target, name, args, consistency)
        ask.behind = self.last_call
        self.pending[ask] = None
        self.client.world.checks.asked(self.client, ask)
        self.client.core.read(ask)

    # -- results and events --------------------------------------------------------------------

    def on_answer(self, operation: Call | Ask) -> None:
        world = self.client.world
        assert operation in self.pending, f"{operation.name} was answered twice, or after it ended"
        del self.pending[operation]
        error = operation.error
        code = "ok" if error is None else error.code
        world.trace.add("answer", self.client.name, operation.name, operation.index, code)
        if isinstance(operation, Ask):
            world.checks.read(self.client, operation)
            return
        world.trace.count(f"commands {_outcome(error)}")
        world.trace.count("commands refused", int(isinstance(error, Overloaded)))
        if operation.was_dropped:
            assert operation.is_cancelled, f"{operation.name} was dropped without being cancelled"
            world.trace.count("commands cancelled")
        if error is None and operation.target.type_name in TABLES:
            world.trace.count(f"commands ok: {operation.target.type_name}")
        if operation.target.name == "left" and operation.was_decided:  # once for each transaction
            world.trace.count("transactions done" if error is None else "transactions refused")
        world.checks.answered(self.client, operation)
        if operation.then is not None and not isinstance(error, SessionEnded):
            operation.then(operation)

    def on_event(self, event: Event) -> None:
        world = self.client.world
        world.trace.add("event", self.client.name, event.index, event.kind)
        world.trace.count("events delivered")
        self._across.on_event(event)
        self._leases.on_event(event)
        for claim in self.claims:
            if claim.target is not event.target:
                continue
            mine = type(event.payload) is list and event.payload[:1] == [claim.request]
            if event.kind == "grant" and mine and claim.state in ("asked", "waiting"):
                self._granted(claim, event.payload[1])
            elif event.kind == "timed_out" and mine and claim.state in ("asked", "waiting"):
                claim.state = "idle"

    def on_session_lost(self) -> None:
        self._across.on_session_lost()
        self._leases.on_session_lost()
        for claim in self.claims:
            if claim.state == "held":
                self.client.world.checks.given_up(self.client, claim.target)
            claim.state = "idle"

    def on_crash(self) -> None:
        """Report the crashed client's pending commands as having unknown outcomes.

        Also report that the client no longer believes that it holds any lock or leadership.
        """
        world = self.client.world
        for operation in self.pending:
            if isinstance(operation, Call):
                world.trace.count("commands unknown")
                world.checks.lost(self.client, operation)
        self.pending.clear()
        self.on_session_lost()


def _outcome(error: FolkmootError | None) -> str:
    if error is None:
        return "ok"
    return {"yes": "failed", "no": "failed", "maybe": "unknown"}[error.applied]
