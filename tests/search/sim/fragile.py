"""A machine that fails when it is told to, in every way there is, and clients that tell it.

Its resource breaks on all servers and is deleted and made anew. Some servers that start again have
a MENDED machine, as after a repair: it does not fail at old entries, as far as the findings about
all of them are in the log. What such a server applies again must come to the same state.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, ClassVar

from folkmoot.core.errors import ConditionFailed, ResourceBroken, ResourceDeleted
from folkmoot.core.state.machine import (
    Context,
    Machine,
    Registry,
    RestoreContext,
    Retention,
    command,
)
from folkmoot.core.state.machine_faults.votes import Reports
from tests.support.core.careless import FAULTS

if TYPE_CHECKING:
    from tests.search.sim.application import Application, Call

HOW = ("raise", "refuse", "answer", "data", "twice", "deadline", "end", "cut", "idle", "save")
SLIPPING = ("raise", "deadline", "end", "cut")
"""Where it is called with a context, it does before whatever no machine may: "cut:retain twice"."""


class Fragile(Machine):
    """Things by key, each with a deadline; who watches is told of them. `put` says how it fails."""

    type_name = "fragile"
    retention = Retention.ENTRIES
    mended_up_to: ClassVar[int] = 0
    """It does not fail at the entries up to this one."""

    def __init__(self, config: Mapping[str, Any]) -> None:
        super().__init__(config)
        self.things: dict[str, int] = {}
        self.watchers: dict[int, None] = {}
        self.how = ""

    @command
    def put(self, context: Context, key: str, how: str) -> Any:
        """Keep a thing for a while, and fail now or later."""
        context.publish(self.watchers, "put", key)
        context.retain()
        if key in self.things:
            context.supersede(self.things[key])
        self.things[key] = context.index
        context.set_deadline(key, context.time + 300)
        self.how = how or self.how
        if context.index <= self.mended_up_to:
            return context.index
        self._fail(context, "raise")
        match how:
            case "refuse":
                raise ConditionFailed("too late")
            case "answer":
                return {key}
            case "data":
                raise ConditionFailed("with a set", {key})
            case "twice":
                context.retain()
        return context.index

    @command
    def watch(self, context: Context) -> None:
        """Be told of what is put; not an item, as a server may not know it after a start."""
        self.watchers[context.session] = None

    def on_deadline(self, context: Context, key: str) -> None:
        """A thing's time is over."""
        context.publish(self.watchers, "gone", key)
        context.supersede(self.things.pop(key))
        self._fail(context, "deadline")

    def session_ended(self, context: Context, session: int) -> None:
        """Forget who watched."""
        self.watchers.pop(session, None)
        context.publish(self.watchers, "left", session)
        self._fail(context, "end")

    def cut_subscriptions(self, context: Context, session: int) -> bool:
        """Forget who watched."""
        self._fail(context, "cut")
        return self.watchers.pop(session, 0) is None

    def _fail(self, context: Context, how: str) -> None:
        where, _, slip = self.how.partition(":")
        if where == how and context.index > self.mended_up_to:
            FAULTS[slip](self, context, context.index - 7)
            raise ZeroDivisionError(how)

    @property
    def items(self) -> dict[str, int]:
        """The things, as slips know them."""
        return self.things

    @property
    def callers(self) -> set[int]:
        """Who watches."""
        return set(self.watchers)

    def idle(self) -> bool:
        """Whether there is nothing; it fails at that on every server, mended or not."""
        if self.how == "idle":
            raise LookupError("idle")
        return not self.things and not self.watchers and not self.how

    def snapshot(self) -> Any:
        """Return all, to compare servers."""
        return [sorted(self.things.items()), list(self.watchers), self.how]

    def remainder(self) -> Any:
        """Return who watches and how it fails; that may be what fails."""
        return {1} if self.how == "save" else [list(self.watchers), self.how]

    def restore_remainder(self, data: Any) -> None:
        """Take it back."""
        watchers, self.how = data
        self.watchers = dict.fromkeys(watchers)

    def restore_item(
        self, context: RestoreContext, name: str, args: list[Any], ordinals: Sequence[int]
    ) -> None:
        """Take a thing back."""
        self.things[args[0]] = context.index
        context.set_deadline(args[0], context.time + 300)


def mended(registry: Registry) -> Registry:
    """Return the machines with one that was mended; `mend` says how far."""
    machine = type("Mended", (Fragile,), {})
    others = {name: one for name, one in registry.machines.items() if one is not Fragile}
    return Registry({Fragile.type_name: machine, **others})  # `of` would check them all again


def mend(registry: Registry, reports: Reports, begins: int, faults: Iterable[int]) -> None:
    """Let the mended machine not fail as far as the log of its server has all verdicts.

    `begins` is what the server's snapshot speaks for, `faults` are the entries at which the machine
    has failed anywhere.
    """
    known = {fault.index for fault in reports.faults()}
    for index in sorted(faults):
        if index > begins and index not in known:
            break
        registry.machines["fragile"].mended_up_to = index  # type: ignore[attr-defined]


class FragileWork:
    """What one application does with such machines."""

    def __init__(self, application: Application) -> None:
        self.application = application
        self.client = application.client
        self.rng = self.client.world.random(f"fragile {self.client.name}.{self.client.life}")
        self._targets = {name: self._make(name) for name in ("glass", "china")}

    def _make(self, name: str) -> Any:
        return self.client.core.targets.make(name, "fragile", 1, {})

    def start(self) -> None:
        """Begin, if this run has it."""
        if self.client.world.options.fault_rate:
            self._step_later()

    def _step_later(self) -> None:
        rate = self.client.world.options.fault_rate
        self.client.world.scheduler.after(self.rng.expovariate(rate), self._step)

    def _step(self) -> None:
        client, rng = self.client, self.rng
        if not client.is_alive or self.application.is_draining:
            return
        self._step_later()
        if client.is_paused or len(self.application.pending) > 20:
            return
        name = rng.choice(list(self._targets))
        how = rng.choice(HOW) if rng.random() < 0.15 else ""
        if how in SLIPPING:
            # Not drawn: then the seeds that are stored go on as they did.
            how += f":{list(FAULTS)[int(1000 * client.world.scheduler.now) % len(FAULTS)]}"
        if rng.random() < 0.2:
            self._call(name, "watch")
        else:
            self._call(name, "put", rng.choice("abcdef"), how)
        client.wake()

    def _call(self, name: str, command: str, *args: Any) -> None:
        def then(call: Call) -> None:
            target = call.target
            if isinstance(call.error, ResourceDeleted):
                self._targets[name] = self._make(name)
            elif isinstance(call.error, ResourceBroken) and target.known:
                self.client.world.trace.count("broken resources deleted")
                directory = self.client.core.targets.directory
                self.application._call(directory, "delete", (target.id,))

        self.application._call(self._targets[name], command, args, then)
