"""A workload that spans primitives: nested locks, waiting for any of two locks, and transactions.

`checks/across.py` checks the results in the replicated state.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from folkmoot.client.session.events import Event
from folkmoot.client.session.resources import Target
from folkmoot.core.errors import CommandError, Deadlock
from folkmoot.core.protocol.choice import NUMBER_BITS

if TYPE_CHECKING:
    from tests.search.sim.application import Application, Call

NESTED = ("inner", "outer", "outermost")
EITHER = ("this", "that")
SOLD = "sold"
"""A counter that must equal the sizes of the map "sold names" and the queue "sold parcels"."""


class AcrossWork:
    """Models one sequential task of an application.

    The task releases its locks only while it waits for none. Otherwise deadlocks would resolve
    without being detected.
    """

    def __init__(self, application: Application) -> None:
        self.application = application
        self.client = application.client
        self.rng = self.client.world.random(f"across {self.client.name}.{self.client.life}")
        make = self.client.core.targets.make
        self._locks = {name: make(name, "lock", 1, {}) for name in (*NESTED, *EITHER)}
        self._sold = make(SOLD, "counter", 1, {"high": 60})
        self._names = make(f"{SOLD} names", "map", 1, {})
        self._parcels = make(f"{SOLD} parcels", "queue", 1, {})
        self._numbers = 0
        self._held: dict[Target, int] = {}
        """Held lock -> the number of the request that was granted."""
        self._waiting: dict[Target, int] = {}
        self._asked: set[int] = set()
        """The numbers of the acquire requests that have no response yet."""

    def start(self) -> None:
        if self.client.world.options.across_rate:
            self._step_later()

    def _step_later(self) -> None:
        rate = self.client.world.options.across_rate
        self.client.world.scheduler.after(self.rng.expovariate(rate), self._step)

    def _step(self) -> None:
        client, rng = self.client, self.rng
        if not client.is_alive or self.application.is_draining:
            return
        self._step_later()
        if client.is_paused or len(self.application.pending) > 20:
            return
        if self._waiting:
            if rng.random() < 0.05:
                self._give_up()
        elif rng.random() < 0.3:
            self._sell()
        elif self._held and rng.random() < 0.4:
            self._leave()
        elif not self._held and rng.random() < 0.3:
            self._ask([self._locks[name] for name in EITHER], next_choice=True)
        else:
            free = [self._locks[name] for name in NESTED if self._locks[name] not in self._held]
            if free:
                self._ask([rng.choice(free)])
        client.wake()

    def drain(self) -> None:
        if self._waiting:
            self._give_up()
        self._leave()

    def _number(self) -> int:
        self._numbers += 1
        return self._numbers

    def _sell(self) -> None:
        """Update a counter, a map and a queue atomically. All fail once the counter is full."""
        name = f"sold {self.client.name}.{self.client.life}.{self._number()}"
        parts: list[tuple[Target, str, tuple[Any, ...]]] = [
            (self._sold, "add", (1,)),
            (self._names, "set", (name, name.encode())),
            (self._parcels, "put", (name.encode(),)),
        ]
        self.rng.shuffle(parts)
        self.application._together(parts)

    def _ask(self, locks: list[Target], *, next_choice: bool = False) -> None:
        """Request the locks. With `next_choice`, the server must grant at most one of them."""
        choice = self._number() << NUMBER_BITS if next_choice else 0
        for lock in locks:
            request = self._waiting[lock] = choice | self._number()
            self._asked.add(request)
            self._call(lock, "acquire", (request, None), self._answered)

    def _answered(self, call: Call) -> None:
        request = call.args[0]
        self._asked.discard(request)
        if self._waiting.get(call.target) != request:
            if call.error is None:
                self._call(call.target, "withdraw", (request,))
        elif call.error is not None:
            del self._waiting[call.target]
            self._give_up()
        elif call.value:
            self._granted(call.target)
        elif self._held and request >> NUMBER_BITS == 0:
            waits, holds = [
                [[lock.id, number] for lock, number in some.items()]
                for some in (self._waiting, self._held)
            ]
            self._directory("blocked", (request, waits, holds), self._judged)

    def _judged(self, call: Call) -> None:
        if isinstance(call.error, Deadlock):
            self.client.world.trace.count("deadlocks refused")
            if call.args[0] in self._waiting.values():
                self._give_up()
                self._leave()

    def _granted(self, lock: Target) -> None:
        request = self._held[lock] = self._waiting.pop(lock)
        if request >> NUMBER_BITS:
            self.client.world.trace.count("one of several granted")
            self._give_up()
            if not self._asked:  # otherwise a request in flight could still be granted
                self._directory("choice_over", (request >> NUMBER_BITS,))
        else:
            self._directory("unblocked", (request,))

    def _give_up(self) -> None:
        waiting, self._waiting = self._waiting, {}
        for lock, request in waiting.items():
            if request not in self._asked:  # otherwise `_answered` withdraws it
                self._call(lock, "withdraw", (request,))
                self._directory("unblocked", (request,))

    def _leave(self) -> None:
        held, self._held = self._held, {}
        for lock, request in held.items():
            self._call(lock, "withdraw", (request,))

    def on_event(self, event: Event) -> None:
        request = self._waiting.get(event.target)
        if event.kind == "grant" and event.payload[0] == request:
            self._granted(event.target)
            self.client.wake()

    def on_session_lost(self) -> None:
        self._held.clear()
        self._waiting.clear()
        self._asked.clear()

    def _directory(self, name: str, args: tuple[Any, ...], then: Any = None) -> None:
        self._call(self.client.core.targets.directory, name, args, then)

    def _call(self, target: Target, name: str, args: tuple[Any, ...], then: Any = None) -> None:
        """Issue a command, and pass the finished call to `then`.

        Commands other than `acquire` are retried after any error but a `CommandError`. Some clients
        deliberately send more commands than the server accepts at once, so the retries are spread
        out with random delays.
        """

        def again() -> None:
            if self.client.is_alive:
                self._call(target, name, args, then)
                self.client.wake()

        def answered(call: Call) -> None:
            is_refused = call.error is not None and not isinstance(call.error, CommandError)
            if is_refused and name != "acquire":
                self.client.world.scheduler.after(self.rng.random() / 2, again)
            elif then is not None:
                then(call)

        self.application._call(target, name, args, answered)
