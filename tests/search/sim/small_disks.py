"""Disks of fixed capacity, and a workload that fills, empties and refills them.

The capacity lasts through restarts and healing, so servers must recover by their own compaction.
The workload cycles while faults strike, and runs once more after healing. Three checks apply:

    LogHasSpace      no server ever stops for lack of disk space (in disk.py)
    WritesResume     once the data is deleted, writes succeed again
    MembersCatchUp   a lagging member catches up under steady writes, if the state fits
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from folkmoot.core.errors import StorageFull
from tests.search.sim.checks import Violation

if TYPE_CHECKING:
    from tests.search.sim.application import Call
    from tests.search.sim.simulation import Simulation

STEP_S = 0.04
PATIENCE_S = 60.0
"""The time limit for each stage of `DiskWorkload.finish`. It is long because a server that is low
on disk space retries compactions and snapshot transfers only every 10 s.
"""
GROUPS = 8
"""The data is spread over this many lists and key prefixes, so that deletes are scattered."""

Command = tuple[str, str, str, tuple[Any, ...]]
"""(resource, its type, command, arguments)"""
Steps = Iterator[list[Command]]
"""Yields commands, and resumes when all of them have ended."""


class DiskWorkload:
    """Sends bulk data through the first client."""

    def __init__(self, world: Simulation) -> None:
        self._world = world
        self._rng = rng = world.random("disk workload")
        self._list_part = rng.choice((0.0, 0.0, 0.3, 1.0))
        """The fraction of data put in lists, which, unlike maps, each compaction saves whole."""
        self._value_bytes = rng.choice((2000, 4000))
        self._written = self._succeeded = self._refused = 0
        self._steps = self._cycles()
        self._targets: dict[tuple[int, str], Any] = {}
        self._calls: list[Call] = []
        self._is_done = False

    def start(self) -> None:
        self._world.scheduler.after(1.0, self._step)

    def finish(self) -> None:
        """After the fault phase, fill the disks and delete the data again.

        Writes must then resume, and lagging members must catch up.
        """
        world = self._world
        self._require(self._fill(), "Liveness: the disk never becomes low")
        self._require(self._delete_missing(), "Liveness: deletes are not answered")
        # If the disks differ in size, delete all the data. A lagging member must store a received
        # snapshot beside its old data, which may already fill a smaller disk.
        kept = 0 if world.options.disk_spread else 1
        self._require(self._delete(range(kept, GROUPS)), "WritesResume: deletes do not succeed")
        self._require(self._write(), "WritesResume: writes are still refused")
        if world.options.member_rate:
            world.nemesis.restore_members()  # a server that was removed receives no entries
        self._require(self._catch_up(), "MembersCatchUp: a member still lags")
        if world.options.member_rate:
            # With fewer voters, cutting one off could leave no majority.
            self._require(self._await_voters(), "Liveness: a change of members has not ended")
        away = self._rng.choice([one for one in world.up if one is not world.leader()])
        names = [one.name for one in world.up] + [one.name for one in world.clients.values()]
        block = world.network.block({w for n in names for w in ((n, away.name), (away.name, n))})
        self._require(self._overwrite(60), "Liveness: writes are not answered")
        world.network.unblock(block)
        self._require(self._catch_up(), "MembersCatchUp: a member that was cut off still lags")

    def _require(self, steps: Steps, otherwise: str) -> None:
        world = self._world
        self._steps, self._is_done = steps, False
        if not world.scheduler.run(world.scheduler.now + PATIENCE_S, lambda: self._is_done):
            free = {one.name: one.disk.files.free_bytes() for one in world.members.values()}
            raise Violation(f"{otherwise} after {PATIENCE_S:g} s; free: {free}\n{world.state()}")

    def _step(self) -> None:
        self._world.scheduler.after(STEP_S, self._step)
        client = self._world.clients[0]
        application = client.application
        is_waiting = any(call in application.pending for call in self._calls)
        if is_waiting or client.is_paused or not client.is_alive:
            return
        commands = next(self._steps, None)
        self._is_done, self._calls = commands is None, []
        self._succeeded = self._refused = 0
        for resource, kind, name, args in commands or ():
            key = client.life, resource
            if key not in self._targets:
                self._targets[key] = client.core.targets.make(resource, kind, 1, {})
            application._call(self._targets[key], name, args, self._on_answer)
            self._calls.append(application.last_call)
            client.wake()

    def _on_answer(self, call: Call) -> None:
        self._succeeded += call.error is None
        self._refused += isinstance(call.error, StorageFull)

    def _cycles(self) -> Steps:
        while True:
            yield from self._fill()
            yield from self._delete_missing()
            yield from self._delete(self._rng.sample(range(GROUPS), self._rng.randint(3, GROUPS)))
            yield from self._write()

    def _value(self, size_bytes: int) -> bytes:
        """Return a unique value: the checkers tell writes apart by it."""
        self._written += 1
        return (b"bulk %d" % self._written).ljust(size_bytes)

    def _addition(self) -> Command:
        group, value = self._written % GROUPS, self._value(self._value_bytes)
        if self._rng.random() < self._list_part:
            return f"bulk {group}", "list", "insert", (None, [value])
        return "bulk", "map", "set", (f"{group}/{self._written}", value)

    def _fill(self) -> Steps:
        """Add data until writes have been rejected for lack of space for about two seconds.

        A shorter shortage may end by itself, when the log is trimmed.
        """
        refusals = 0
        while refusals < 5:
            yield [self._addition(), self._addition()]
            refusals = refusals + 1 if self._refused else 0
            if refusals:
                yield from [[]] * 10

    def _delete_missing(self) -> Steps:
        """Sometimes send a flood of deletes that free nothing."""
        until = self._world.scheduler.now + self._rng.choice((0.0, 4.0))
        while self._world.scheduler.now < until:
            if self._list_part:
                yield [("bulk 0", "list", "remove", (b"?" * 900,))] * 12
            else:
                yield [("bulk", "map", "delete", ("?" * 900,))] * 12

    def _delete(self, groups: Any) -> Steps:
        for group in groups:
            yield from self._retry((f"bulk {group}", "list", "clear", ()))
            yield from self._retry(("bulk", "map", "delete_prefix", (f"{group}/",)))

    def _retry(self, command: Command) -> Steps:
        """Retry a deleting command until it succeeds, but only while its resource exists.

        The command would create a missing resource, which a server that is low on space rejects.
        """
        while not self._world.up or self._world.some_member().multiplexer.directory.named(
            command[0]
        ):
            yield [command]
            if self._succeeded:
                return

    def _write(self) -> Steps:
        yield [self._addition()]
        while not self._succeeded:
            yield from [[]] * 10
            yield [self._addition()]

    def _overwrite(self, count: int) -> Steps:
        """Grow the log, but not the state."""
        for _ in range(count):
            yield [("bulk", "map", "set", ("hot", self._value(2000)))]

    def _await_voters(self) -> Steps:
        while not self._world.all_vote():
            yield []

    def _catch_up(self) -> Steps:
        """Keep writing until every member has applied what was committed a moment ago."""
        members = self._world.members.values()
        while True:
            index = self._world.some_member().multiplexer.index
            yield from self._overwrite(10)
            if all(one.is_up and one.multiplexer.index >= index for one in members):
                return
