"""A state machine that fails on request in many ways, and a workload that makes it fail.

A failure breaks the resource on all servers, and clients then delete and recreate it. Some servers
restart with a "mended" machine, as after a bug fix. It no longer fails at old entries whose faults
are recorded in the log. Such a server must still replay the log to the same state.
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
"""Failure modes in which the machine can also misuse its `Context` before it raises. The misuse is
a key of `FAULTS`, appended after a colon, as in "cut:retain twice".
"""


class Fragile(Machine):
    """Stores expiring keys and notifies watchers. The `how` argument of `put` selects a failure."""

    type_name = "fragile"
    retention = Retention.ENTRIES
    mended_up_to: ClassVar[int] = 0
    """Commands and callbacks do not fail at log indexes up to and including this one."""

    def __init__(self, config: Mapping[str, Any]) -> None:
        super().__init__(config)
        self.things: dict[str, int] = {}
        self.watchers: dict[int, None] = {}
        self.how = ""

    @command
    def put(self, context: Context, key: str, how: str) -> Any:
        """Store a key for 300 ms. Depending on `how`, fail now or in a later callback."""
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
        """Subscribe the session. Watchers are saved by `remainder`, not as retained entries."""
        self.watchers[context.session] = None

    def on_deadline(self, context: Context, key: str) -> None:
        context.publish(self.watchers, "gone", key)
        context.supersede(self.things.pop(key))
        self._fail(context, "deadline")

    def session_ended(self, context: Context, session: int) -> None:
        self.watchers.pop(session, None)
        context.publish(self.watchers, "left", session)
        self._fail(context, "end")

    def cut_subscriptions(self, context: Context, session: int) -> bool:
        self._fail(context, "cut")
        return self.watchers.pop(session, 0) is None

    def _fail(self, context: Context, how: str) -> None:
        where, _, slip = self.how.partition(":")
        if where == how and context.index > self.mended_up_to:
            FAULTS[slip](self, context, context.index - 7)
            raise ZeroDivisionError(how)

    @property
    def items(self) -> dict[str, int]:
        """`things`, under the name that the functions in `FAULTS` expect."""
        return self.things

    @property
    def callers(self) -> set[int]:
        """The watching sessions, under the name that the functions in `FAULTS` expect."""
        return set(self.watchers)

    def idle(self) -> bool:
        """Return whether the machine is empty.

        In failure mode "idle", raise instead, regardless of `mended_up_to`.
        """
        if self.how == "idle":
            raise LookupError("idle")
        return not self.things and not self.watchers and not self.how

    def snapshot(self) -> Any:
        return [sorted(self.things.items()), list(self.watchers), self.how]

    def remainder(self) -> Any:
        """Return the watchers and failure mode, or an unserializable value in mode "save"."""
        return {1} if self.how == "save" else [list(self.watchers), self.how]

    def restore_remainder(self, data: Any) -> None:
        watchers, self.how = data
        self.watchers = dict.fromkeys(watchers)

    def restore_item(
        self, context: RestoreContext, name: str, args: list[Any], ordinals: Sequence[int]
    ) -> None:
        self.things[args[0]] = context.index
        context.set_deadline(args[0], context.time + 300)


def mended(registry: Registry) -> Registry:
    """Copy the registry with a fresh subclass of `Fragile`, which `mend` then configures."""
    machine = type("Mended", (Fragile,), {})
    others = {name: one for name, one in registry.machines.items() if one is not Fragile}
    return Registry({Fragile.type_name: machine, **others})  # `Registry.of` would revalidate


def mend(registry: Registry, reports: Reports, begins: int, faults: Iterable[int]) -> None:
    """Simulate a bug fix: make the registry's `Fragile` succeed at old entries where it failed.

    The fix covers the log up to, but not including, the first failure that is neither in this
    server's snapshot nor in `reports`. The server must reproduce that one to match the others.

    `begins` is the index of the server's snapshot. `faults` holds the indexes at which the machine
    has failed on any server.
    """
    known = {fault.index for fault in reports.faults()}
    for index in sorted(faults):
        if index > begins and index not in known:
            break
        registry.machines["fragile"].mended_up_to = index  # type: ignore[attr-defined]


class FragileWork:
    """Sends one application's commands to `Fragile` resources, and deletes the broken ones."""

    def __init__(self, application: Application) -> None:
        self.application = application
        self.client = application.client
        self.rng = self.client.world.random(f"fragile {self.client.name}.{self.client.life}")
        self._targets = {name: self._make(name) for name in ("glass", "china")}

    def _make(self, name: str) -> Any:
        return self.client.core.targets.make(name, "fragile", 1, {})

    def start(self) -> None:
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
            # Choose the misuse by the current time. An extra random draw would change the runs of
            # the seeds in `seeds.json`.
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
