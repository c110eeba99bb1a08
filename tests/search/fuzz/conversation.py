"""One conversation: a cluster of pure replicas, strangers, and one regular client.

No sockets, no clock and no threads: one seed is one run. Each step draws from a generator of its
own, made of the seed and the step's number, so that steps can be left out of a run that failed.

What must hold, whatever is said:

- no exception leaves a replica, and all that it sends can be decoded;
- no machine of a primitive fails;
- nothing that is kept for a client grows beyond its limits;
- a server that was restored from a compacted log is equal to one that applied everything;
- the regular client is served.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from random import Random
from typing import Any
from unittest import mock

import attrs

from folkmoot.core.budget import disk
from folkmoot.core.config import LimitsConfig, StorageConfig
from folkmoot.core.errors import UsageError
from folkmoot.core.protocol.batch import Batch, decode_batch
from folkmoot.core.protocol.codec import pack
from folkmoot.core.protocol.frame import Frame
from folkmoot.core.protocol.levels import higher
from folkmoot.core.state import work_budget
from folkmoot.core.state.applying import context
from folkmoot.core.state.machine import Registry
from folkmoot.core.state.multiplexer import Applied, Multiplexer
from tests.search.fuzz.clients import Dismissed, Regular, Stranger
from tests.search.fuzz.clumsy import Clumsy
from tests.search.fuzz.values import REGISTERED
from tests.support import invariants
from tests.support.core import members
from tests.support.core.careless import Careless
from tests.support.core.members import Members, OneMember
from tests.support.search_command import search_command

REGISTRY = Registry.of(REGISTERED)
STEPS = 60
SAID_MAX = 30
SERVED_S = 20.0
"""So long (of simulated time) the regular client may wait, elections included."""
STORAGE = attrs.evolve(members.STORAGE, reserve_bytes=1 << 16)
UNSENT_MAX = 1 << 20
"""What one turn may put into a link, and a bit."""
LIMITS = LimitsConfig(
    frame_bytes_max=1 << 16,
    sessions_max=12,
    session_window=32,
    session_result_bytes_max=1 << 14,
    session_events_max=40,
    session_event_bytes_max=1 << 13,
    session_timeout_min_s=0.05,
    resources_max=30,
    name_bytes_max=64,
    key_bytes_max=256,
    value_bytes_max=4096,
    pending_bytes_max=1 << 17,
    pending_reads_per_client=8,
)


@attrs.define
class Report:
    """What conversations had in them."""

    conversations: int = 0
    frames: int = 0
    restarts: int = 0
    restored: int = 0
    """Restarts that began from a compacted log."""

    def __add__(self, other: Report) -> Report:
        mine, its = attrs.astuple(self), attrs.astuple(other)
        return Report(*(one + another for one, another in zip(mine, its, strict=True)))


class Found(Exception):
    """Something that must not be, with the seed that shows it again."""

    def __init__(
        self, seed: int, step: int, error: BaseException, kind: type[Conversation]
    ) -> None:
        what = f"{type(error).__name__}: {error}"
        rules = ["--with", "rules"] if kind.identity else []
        replay = search_command("fuzz", "--seed", seed, *rules)
        super().__init__(f"seed {seed}, step {step}: {what}\n    replay: {replay}")
        self.kind = kind
        self.seed = seed
        self.step = step
        self.error = error


class Conversation:
    """One run."""

    identity = ""
    """Who clients are, unless they are told otherwise."""

    def __init__(self, seed: int, count: int = 0) -> None:
        self.seed = seed
        rng = Random(f"{seed}")
        self.report = Report(conversations=1)
        self.twin = Multiplexer(REGISTRY, LIMITS)
        self.twin.levels = higher({}, REGISTRY.levels)  # as the cluster is founded
        """Has applied every entry, from its bytes, and was never restored."""
        count = count or rng.choice((1, 1, 1, 3))
        self.members = Members(
            count, STORAGE, registry=REGISTRY, limits=LIMITS, kind=self._watched()
        )
        self.is_low = self.was_low = False
        """Whether all disks are almost full; whether they ever were."""
        self.strangers: list[Stranger] = []
        self.clients = 0
        """How many there were, the regular one's connections among them."""
        self.said: deque[tuple[int, int, Frame]] = deque(maxlen=SAID_MAX)
        """The last frames: the step, the client's number, the frame."""
        self.step = 0
        self.generator: Callable[[int], Random] = lambda step: Random(f"{seed} {step}")
        """Makes the choices of a step. The coverage-guided fuzzer puts its own here."""
        self.regular: Regular | None = None

    def run(self, steps: Sequence[int] = range(1, STEPS + 1)) -> Report:
        """Take these steps. In some conversations the end of a session takes several batches."""
        # Throttle a full disk at the default rate. With these segments it is a few bytes a second.
        scale = STORAGE.segment_bytes / StorageConfig().segment_bytes
        with (
            mock.patch.object(
                context, "HOOK_WORK", work_budget.BATCH_WORK_MAX // 3 if self.seed % 2 else 1
            ),
            mock.patch.object(disk, "_SEGMENT_S", scale * disk._SEGMENT_S),
        ):
            return self._run(steps)

    def _run(self, steps: Sequence[int]) -> Report:
        """Run to the end. Raises Found."""
        try:
            self.begin()
            self._serve(Random(0))
            for self.step in steps:
                self._take_step(self.generator(self.step))
            self._serve(Random(1))
            self._compare()
        except Dismissed:
            pass  # nobody is left who must be served
        except Exception as error:
            raise Found(self.seed, self.step, error, type(self)) from error
        return self.report

    def begin(self) -> None:
        """Start the servers."""
        self.members.start()
        self.members.elect()

    def stranger(self, node_id: int, rng: Random) -> Stranger:
        """Connect one more."""
        return Stranger(self, node_id, rng)

    def session_ids(self) -> list[int]:
        """Sessions that strangers have or had."""
        return [one.session_id for one in self.strangers if one.session_id]

    # what happens

    def _take_step(self, rng: Random) -> None:
        up = self.members.up
        self.strangers = [one for one in self.strangers if not one.is_closed and one.member in up]
        while len(self.strangers) < 4:
            self.strangers.append(self.stranger(rng.choice(up).node_id, rng))
        for one in rng.sample(self.strangers, rng.randint(1, 4)):
            one.talk(rng)
        chance = rng.random()
        if chance < 0.04:
            rng.choice(self.strangers).close()
        elif chance < 0.08:
            self._restart(rng)
        elif chance < 0.12:
            self._serve(rng)
        elif chance < 0.15:
            self._fill_disks(not self.is_low)
        for _ in range(rng.choice((1, 1, 2, 3, 10))):
            self.members.step()
            self._check_limits()

    def _restart(self, rng: Random) -> None:
        """End a server and start it again."""
        member = rng.choice(self.members.up)
        if rng.random() < 0.5:
            member.kill()
        else:
            member.cut_power(rng)
        for _ in range(rng.choice((0, 100))):
            self.members.step()
        member.start()
        self._fill_disks(self.is_low)
        self.report.restarts += 1
        self.report.restored += bool(member.replica.multiplexer.index)
        self._compare()

    def _fill_disks(self, is_low: bool) -> None:
        """Let all disks seem low, or have room again. A full member would stay behind."""
        self.is_low, self.was_low = is_low, self.was_low or is_low
        for member in self.members.up:
            member.desk.usage = lambda store=member.desk.store: attrs.evolve(
                store.usage(),
                free_bytes=STORAGE.reserve_bytes * 7 // 10 if self.is_low else 1 << 40,
                uncompacted_bytes=0,
                state_bytes=0,
                snapshot_bytes=0,
            )

    def _serve(self, rng: Random) -> None:
        """Have the regular client write, from a new connection."""
        before = self.regular
        node_id = rng.choice(self.members.up).node_id
        regular = self.regular = Regular(self, node_id, before)
        self.members.until(lambda: regular.session_id, SERVED_S)
        regular.ask()
        self.members.until(lambda: regular.has_answer, SERVED_S)

    # what must hold

    def _watched(self) -> type[Multiplexer]:
        conversation = self

        class Watched(Multiplexer):
            """Hands each entry to the twin, which is applied there first."""

            def apply(self, batch: Batch) -> Applied:
                if batch.first_index == conversation.twin.index + 1:
                    conversation.twin.apply(decode_batch(batch.data))
                return super().apply(batch)

        return Watched

    def _compare(self) -> None:
        """All servers come to have the same state as one that was never restarted."""
        self.members.until(self.members.are_equal, SERVED_S)
        for member in self.members.up:
            found = member.replica.multiplexer
            assert found.index == self.twin.index, f"applied {found.index} of {self.twin.index}"
            assert _states(found) == _states(self.twin), f"server {member.node_id} differs"
            invariants.check(member.replica)

    def _check_limits(self) -> None:
        for member in self.members.up:
            _check_server(member)
        for broken in self.twin.directory.broken.values():
            assert _is_own(broken.type_name), f"a primitive failed: {broken.fault}"
        for session in self.twin.sessions:
            kept = len(session.results), session.sequence - session.low_water
            assert kept[1] <= LIMITS.session_window, f"session {session.id} keeps {kept} answers"
            assert session.events.count <= LIMITS.session_events_max, f"session {session.id}"
            assert session.events.size_bytes <= LIMITS.session_event_bytes_max, f"{session.id}"


def shrink(found: Found) -> list[int]:
    """Leave out of a conversation that failed all steps without which it fails as well."""
    steps, size = list(range(1, found.step + 1)), found.step // 2
    while size:
        for start in range(len(steps) - size, -1, -size):
            fewer = steps[:start] + steps[start + size :]
            try:
                found.kind(found.seed).run(fewer)
            except Found as again:
                if type(again.error) is type(found.error):
                    steps = [step for step in fewer if step <= again.step]
        size //= 2
    return steps


def _states(state: Multiplexer) -> list[Any]:
    """All that servers must agree on, resource by resource.

    A clumsy machine may not be able to say what its state is. It breaks with the next compaction,
    on all servers in one entry; a primitive that cannot is a finding.
    """
    sessions = state.sessions
    leaving = [one for _, one in sorted(sessions.leaving.items())]
    found: list[Any] = [one.snapshot() for one in (*sessions, *leaving)]
    found.append(pack(state._deadlines.snapshot()))
    for _, resource in sorted(state.directory.resources.items()):
        try:
            found.append([*resource.identity(), resource.pack_state("snapshot")])
        except (KeyError, UsageError):
            assert _is_own(resource.type_name), f"a primitive cannot be saved: {resource.name}"
    return found


def _is_own(type_name: str) -> bool:
    """Whether a machine is one that is made to fail."""
    return type_name in (Clumsy.type_name, Careless.type_name)


def _check_server(member: OneMember) -> None:
    replica = member.replica
    waiting = replica.outstanding.size_bytes
    assert waiting <= LIMITS.pending_bytes_max, f"{waiting} bytes of commands wait"
    for connection in replica.table.connections:
        reads = connection.reads_waiting
        assert 0 <= reads <= LIMITS.pending_reads_per_client, f"{reads} reads of a client wait"
        unsent = connection.link.unsent_bytes
        assert unsent <= UNSENT_MAX, f"{unsent} bytes wait for a client that does not read"
    assert not replica.clients.answers.unflushed, "output was left behind at the end of a turn"
