"""What a leader that sends a snapshot holds, bounds and lets go. The test plays followers."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, cast

import attrs
import pytest

from folkmoot.core.protocol.log_write import LogPoint
from folkmoot.core.raft import Raft, Role
from folkmoot.core.snapshot.archive_reads import ArchiveReads
from folkmoot.core.snapshot.compaction_policy import CompactionPort
from folkmoot.core.snapshot.frames import Ask, Chunk, Offer, SnapshotMessage
from folkmoot.core.snapshot.jobs import ArchivePort, CloseArchive, Job, OpenArchive, ReadArchive
from folkmoot.core.snapshot.sender import ASKS_MAX, REST_S, SILENCE_S, SnapshotSender
from folkmoot.core.types import NodeId

TERM = 3
TWO, THREE = NodeId(2), NodeId(3)


@attrs.frozen
class Entry:
    end: int = 100_000


@attrs.frozen
class File:
    entry: Entry = Entry()


@attrs.frozen
class Table:
    point: LogPoint
    size_bytes: int = 100_000
    files: tuple[File, ...] = (File(),)


@attrs.frozen(eq=False)
class Archive:
    id: bytes
    table: Table
    encoded: bytes = b"table"


@attrs.define
class Log:
    start_index: int = 100


@attrs.define
class Consensus:
    """As much of Raft as a sender asks for."""

    below: set[NodeId]
    log: Log = attrs.field(factory=Log)
    term: int = TERM
    role: Role = Role.LEADER

    def followers_below_log(self) -> list[NodeId]:
        return sorted(self.below)

    def followers_awaited(self) -> list[NodeId]:
        return []

    def needs_snapshot(self, peer: NodeId) -> bool:
        return peer in self.below


class Leader:
    """A sender, with jobs that are done when the test says so."""

    def __init__(self, *followers: NodeId) -> None:
        self.raft = Consensus(set(followers))
        self.index = 100
        self.open: list[Archive] = []
        self.jobs: list[tuple[Job, Callable[[Any], None]]] = []
        self.sent: list[tuple[NodeId, SnapshotMessage]] = []
        self.told: list[object] = []
        self.reads = ArchiveReads(cast("CompactionPort", self), 1 << 30)
        self.sender = SnapshotSender(
            cast("Raft", self.raft),
            cast("CompactionPort", self),
            self.reads,
            lambda peer, message: self.sent.append((peer, message)),
            self.told.append,
            lambda now: None,
        )

    def post(self, job: Job, then: Callable[[Any], None]) -> None:
        self.jobs.append((job, then))

    def work(self) -> None:
        """Do what was posted."""
        jobs, self.jobs = self.jobs, []
        for job, then in jobs:
            answer: Any = None
            if isinstance(job, OpenArchive):
                answer = Archive(b"to %d" % self.index, Table(LogPoint(self.index, TERM)))
                self.open.append(answer)
            elif isinstance(job, CloseArchive):
                self.open.remove(cast("Archive", job.archive))
            elif isinstance(job, ReadArchive):
                answer = bytes(job.size_bytes)
            then(answer)

    def turn(self, now: float) -> None:
        self.sender.tick(now)
        self.reads.tick(now)

    def turns(self, now: float, count: int = 3) -> None:
        for _ in range(count):
            self.turn(now)
            self.work()

    def ask(self, peer: NodeId, offset: int, now: float) -> None:
        archive = cast("ArchivePort", self.open[-1])
        self.sender.on_received(peer, Ask(TERM, archive.id, 0, offset, 100, 0), now)

    def sent_to(self, peer: NodeId, kind: type) -> list[Any]:
        return [message for to, message in self.sent if to == peer and type(message) is kind]


def test_an_archive_that_two_are_sent_is_closed_when_the_second_goes() -> None:
    leader = Leader(TWO, THREE)
    leader.turns(1.0)
    assert len(leader.open) == 1, "both are sent the same"
    assert leader.sent_to(TWO, Offer)
    assert leader.sent_to(THREE, Offer)
    leader.raft.below.remove(TWO)
    leader.turns(1.1)
    assert len(leader.open) == 1
    leader.raft.below.remove(THREE)
    leader.turns(1.2)
    assert not leader.open
    assert leader.sender.is_idle


def test_an_archive_that_nobody_needs_once_it_is_open_is_closed() -> None:
    leader = Leader(TWO)
    leader.turn(1.0)
    leader.raft.below.clear()
    leader.work()
    assert leader.open
    leader.turns(1.1)
    assert not leader.open
    assert leader.sender.is_idle
    assert not leader.sent


def test_a_newer_snapshot_is_offered_once_the_log_has_passed_the_old_one() -> None:
    leader = Leader(TWO)
    leader.turns(1.0)
    leader.raft.log.start_index = leader.index = 200
    leader.turns(1.1)
    assert [one.id for one in leader.open] == [b"to 200"]
    assert leader.sent_to(TWO, Offer)[-1].log_start == 200
    assert leader.sender.oldest == 200
    (warning,) = map(str, leader.told)
    assert warning.startswith("member 2 had 0 of")
    assert "free some space" in warning


@pytest.mark.parametrize("has_asked", [False, True])
def test_files_are_let_go_for_a_while_where_no_offer_is_taken_up(has_asked: bool) -> None:
    """Reproduces a leader whose disk stayed full, pinned for a follower that had no room."""
    leader = Leader(TWO)
    leader.turns(1.0)
    if has_asked:
        leader.ask(TWO, 0, 1.0)
    for now in (1.0 + SILENCE_S, 0.9 + SILENCE_S + REST_S):
        leader.turns(now)
        assert bool(leader.open) is has_asked
    leader.turns(1.0 + SILENCE_S + REST_S)
    assert leader.open


@pytest.mark.parametrize("has_asked", [False, True])
def test_two_that_take_no_offer_up_do_not_keep_the_files_in_turn(has_asked: bool) -> None:
    leader = Leader(TWO)
    leader.turns(1.0)
    leader.raft.below.add(THREE)
    leader.turns(8.0)
    if has_asked:
        leader.ask(THREE, 0, 8.0)
    leader.sent.clear()
    leader.turns(1.0 + SILENCE_S)
    assert bool(leader.open) is bool(leader.sent_to(THREE, Offer)) is has_asked


def test_no_more_is_read_for_one_follower_than_the_bound() -> None:
    leader = Leader(TWO)
    leader.turns(1.0)
    for number in range(3 * ASKS_MAX):
        leader.ask(TWO, number * 100, 1.1)
        leader.turn(1.1)
    reads = [job for job, _ in leader.jobs if isinstance(job, ReadArchive)]
    assert len(reads) == ASKS_MAX, "also what the disk has not answered counts"
    leader.turns(1.2)
    assert len(leader.sent_to(TWO, Chunk)) == ASKS_MAX


@pytest.mark.parametrize("why", ["it needs no snapshot", "it is silent"])
def test_chunks_of_an_abandoned_transfer_are_not_sent(why: str) -> None:
    leader = Leader(TWO)
    leader.turns(1.0)
    leader.ask(TWO, 0, 1.1)
    leader.turn(1.1)
    if why == "it needs no snapshot":
        leader.raft.below.clear()
        leader.turn(1.2)
    else:
        leader.turn(1.1 + SILENCE_S)
    leader.work()
    assert not leader.sent_to(TWO, Chunk)


def test_the_rate_limit_is_lifted_on_a_low_disk_and_for_an_overtaken_transfer() -> None:
    peer = NodeId(2)
    leader = Leader(peer)
    sendings = leader.sender._transfers
    leader.turns(0.0)
    for is_disk_low in (True, False):
        leader.sender.tick(0.0, is_disk_low=is_disk_low)
        assert sendings[peer].reader.is_urgent is is_disk_low
    leader.index = leader.raft.log.start_index = 200
    leader.turns(1.0)
    assert sendings[peer].reader.is_urgent
    leader.raft.below.clear()
    leader.turns(2.0)
    leader.raft.below.add(peer)
    leader.turns(3.0)
    assert not sendings[peer].reader.is_urgent


@pytest.mark.parametrize("has_asked", [False, True])
def test_replacing_an_unanswered_offer_does_not_keep_the_files_pinned(has_asked: bool) -> None:
    leader = Leader(TWO)
    leader.turns(1.0)
    for now in (4.0, 7.0, 10.0):
        if has_asked:
            leader.ask(TWO, 0, now)
        leader.raft.log.start_index = leader.index = leader.index + 100
        leader.turns(now)
    leader.turns(1.0 + SILENCE_S)
    assert bool(leader.open) is has_asked
    leader.turns(1.0 + SILENCE_S + REST_S)
    assert leader.open
