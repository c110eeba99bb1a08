"""Transfers of a snapshot with disks that are damaged or full; and what an install interrupts."""

from __future__ import annotations

from typing import Any
from unittest import mock

import attrs
import pytest

from folkmoot.core.errors import StorageCorrupt, StorageFull
from folkmoot.core.protocol.batch import Group, Kind
from folkmoot.core.protocol.client_frames import (
    PROTOCOL_VERSION,
    SECRET_BYTES,
    FrameType,
    decode,
    encode,
    encode_commands,
)
from folkmoot.core.protocol.codec import unpack
from folkmoot.core.protocol.frame import FrameReader
from folkmoot.core.protocol.levels import PROGRAM_LEVEL
from folkmoot.core.protocol.snapshot_files import ArchiveTable, archive_id
from folkmoot.core.replica.serving.connection import ClientConnection
from folkmoot.core.snapshot import compaction_policy as compacting
from folkmoot.core.snapshot.frames import (
    Ask,
    Chunk,
    Offer,
    decode_snapshot,
    encode_snapshot,
    is_snapshot,
)
from folkmoot.core.snapshot.jobs import BeginReceiving, Receive, Roll
from folkmoot.core.snapshot.trace import (
    SnapshotBegun,
    SnapshotDelayed,
    SnapshotDiscarded,
    SnapshotRefused,
    SnapshotTaken,
    SnapshotTooLarge,
)
from folkmoot.server.storage.snapshots.stored_snapshot import file_names
from tests.support.core.members import STORAGE, Members, OneMember, Wired
from tests.support.core.transfers import (
    KEEPS_LITTLE,
    WHOLE_LOG,
    WINDOW_BYTES,
    Recorder,
    disks_with_a_whole_log_at_2,
    grow,
    grown,
    halfway,
    hold_in,
    isolated,
    set_chunk_bytes,
    used_bytes,
    world_of,
)
from tests.support.replica.links import Link

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def small_chunks(monkeypatch: pytest.MonkeyPatch) -> None:
    set_chunk_bytes(monkeypatch)


def test_only_the_damaged_file_of_a_transfer_is_sent_again() -> None:
    """And the rest is not."""
    world = world_of()
    recorder = Recorder(world)
    hold_complete(world)
    follower, leader = world[3], world.leader
    sent_bytes = recorder.sent_bytes()
    name = max(n for n in follower.files.list("incoming") if "whole" in n)
    size_bytes = follower.files.size(f"incoming/{name}")
    follower.files.flip_bit(f"incoming/{name}", size_bytes // 2)
    world.settle()
    assert recorder.sent_bytes() == sent_bytes + size_bytes
    (said,) = follower.events(SnapshotDiscarded)
    assert "damaged" in said.why
    assert name in said.why
    assert len(follower.events(SnapshotTaken)) == 1
    assert leader.is_up, "its own copy is good"


def hold_complete(world: Members) -> None:
    """Run until the last byte is here, and nothing of it is read yet."""
    receiver = world[3].replica.snapshots.receiver
    world.until(lambda: world[3].receiving)
    world.until(lambda: receiver.received_bytes == receiver.size_bytes)


def test_a_leader_whose_own_snapshot_is_damaged_stops() -> None:
    """A follower finds it out; no byte of it is ever believed."""
    world = world_of()
    leader, follower = world.elect(), world[3]
    damage(leader, largest(leader))
    with pytest.raises(StorageCorrupt, match=r"prefix/\d+\.items at offset \d+"):
        world.run(20)
    assert not follower.events(SnapshotTaken)
    leader.kill()
    world.settle()
    assert len(follower.events(SnapshotTaken)) == 1, "from another"


def largest(one: OneMember) -> str:
    return max(file_names(one.desk.store.snapshot.entries), key=one.files.size)


def damage(one: OneMember, name: str) -> None:
    one.files.flip_bit(name, one.files.size(name) // 2)


def test_a_leader_whose_file_is_too_short_stops() -> None:
    world = world_of()
    leader = world.elect()
    name = largest(leader)
    leader.files.truncate(name, leader.files.size(name) - 10)
    with pytest.raises(StorageCorrupt, match="the file ends here"):
        world.run(20)


def test_an_invalid_snapshot_with_correct_checksums_is_refused_with_backoff() -> None:
    """Every checksum fits, and it is no snapshot: it would be sent for ever."""
    world = world_of()
    recorder = Recorder(world)
    follower, leader = world[3], world.elect()
    install = follower.replica.snapshots.install

    def wrong(state: Any, source: Any) -> Any:
        raise StorageCorrupt("as if it were of another index")

    install._checked = wrong  # type: ignore[method-assign]
    for one in (world[1], world[2]):
        one.desk.holds_compactions = True  # a new snapshot would be tried at once
    world.run(9)
    assert recorder.sent_bytes() == leader.desk.store.snapshot.size_bytes, "once"
    assert not follower.files.list("incoming")
    world.run(36)
    assert [one.retry_in_s for one in follower.events(SnapshotRefused)] == [10, 20, 40]
    del install._checked
    grow_whole(world)
    world.settle()
    assert len(follower.events(SnapshotTaken)) == 1, "the next snapshot is another"


def test_a_refused_snapshot_is_tried_again_where_no_other_comes() -> None:
    """Reproduces a follower that stayed behind for good after its own disk had erred twice."""
    world = world_of()
    follower, install = world[3], world[3].replica.snapshots.install
    with mock.patch.object(install, "_checked", side_effect=StorageCorrupt("a bit has flipped")):
        world.elect()
        world.run(5)
    assert follower.events(SnapshotRefused)
    world.run(10)
    assert follower.events(SnapshotTaken)


def test_a_state_of_another_entry_is_refused() -> None:
    """The leader's table says one thing, and its files, which are sound, another."""
    world = world_of()
    ids: dict[bytes, bytes] = {}

    def lie(one: Wired) -> list[Wired]:
        if not is_snapshot(one.frame_type):
            return [one]
        message = decode_snapshot(one.frame_type, one.body)
        if type(message) is Offer:
            table = ArchiveTable.decode(message.table)
            point = attrs.evolve(table.point, log_time=table.point.log_time + 1)
            encoded = attrs.evolve(table, point=point).encode()
            ids[archive_id(message.table)] = archive_id(encoded)
            ids[archive_id(encoded)] = archive_id(message.table)
            message = attrs.evolve(message, table=encoded)
        else:
            assert isinstance(message, Ask | Chunk)
            message = attrs.evolve(message, archive_id=ids[message.archive_id])
        ((frame_type, _, body),) = FrameReader(1 << 20).feed(encode_snapshot(message))
        return [attrs.evolve(one, frame_type=frame_type, body=body)]

    world.pass_on = lie
    world.run(10)
    (said,) = world[3].events(SnapshotDiscarded)
    assert "a state of entry" in said.why
    assert len(world[3].events(SnapshotRefused)) == 1
    assert not world[3].events(SnapshotTaken)


def grow_whole(world: Members) -> None:
    """Grow until the leader offers another snapshot."""
    world.storage[1] = world.storage[2] = KEEPS_LITTLE
    for one in (world[1], world[2]):
        one.kill()
        one.start()
    world.elect()
    grow(world, 60)


def test_a_full_disk_makes_a_pause() -> None:
    world = world_of()
    recorder = Recorder(world)
    follower = world[3]
    halfway(world)
    follower.files.capacity_bytes = used_bytes(follower)
    world.run(15)
    assert follower.events(SnapshotDelayed)
    assert follower.is_up
    assert not follower.events(SnapshotTaken)
    follower.files.capacity_bytes = None
    world.settle()
    assert len(follower.events(SnapshotTaken)) == 1
    entries = world.leader.desk.store.snapshot.entries
    again = recorder.sent_bytes() - sum(entry.end for entry in entries)
    assert again <= max(entry.end for entry in entries) + WINDOW_BYTES, "one file came again"


@pytest.mark.parametrize("operation", ["create", "write", "sync", "rename"])
def test_a_file_for_which_there_is_no_room_is_begun_anew(operation: str) -> None:
    """What a sync could not write is called clean, and would be believed (bugs F2)."""
    world = Members(disks=grown())
    world.start(1, 3)
    archive = world[1].desk.store.archive()
    assert archive is not None
    store, files = world[3].desk.store, world[3].files
    data = archive.read(0, 0, archive.table.files[0].entry.end)
    half = len(data) // 2
    assert BeginReceiving(archive.encoded).run(store) == [0] * len(archive.table.files)
    if operation not in ("create", "write"):
        assert Receive(0, 0, data[:half]).run(store) == half
    rest = data[half:] if store.incoming.received[0] else data
    files.fail(operation, 1, StorageFull("no room"))
    answer = Receive(0, len(data) - len(rest), rest).run(store)
    assert isinstance(answer, StorageFull)
    assert store.incoming.received[0] == 0
    assert files.list("incoming") == ["TABLE"]
    assert Receive(0, half, data[half:]).run(store) == 0, "it does not follow what is here"
    assert Receive(0, 0, data).run(store) == len(data)
    assert store.incoming.check() == []


def test_a_snapshot_for_which_there_is_no_room_is_not_begun() -> None:
    world = world_of()
    recorder = Recorder(world)
    follower = world[3]
    follower.files.capacity_bytes = used_bytes(follower) + 5000
    world.run(25)
    assert not recorder.sent_bytes()
    assert "are free beyond" in follower.events(SnapshotDelayed)[0].why
    assert len(follower.events(SnapshotDelayed)) in (2, 3)
    follower.files.capacity_bytes = None
    world.settle()


def test_a_transfer_pauses_before_it_takes_the_room_of_the_log() -> None:
    """Reproduces a server that stopped at the install, as the disk had filled meanwhile."""
    world = world_of()
    follower = world[3]
    halfway(world)
    store = follower.desk.store
    follower.files.capacity_bytes = 1 << 30
    follower.files.capacity_bytes -= store.space().spare_bytes - 1000
    world.run(15)
    assert follower.events(SnapshotDelayed)
    assert store.space().spare_bytes >= 0
    assert store.incoming.received_bytes


def test_a_snapshot_that_is_not_taken_up_is_made_anew_once_it_can_be_smaller() -> None:
    """Reproduces a member that stayed out after all was deleted, as too little was written."""
    world = Members(disks=grown(), storage=attrs.evolve(STORAGE, compaction_log_bytes=1 << 20))
    world.start()
    follower = world[3]
    follower.files.capacity_bytes = used_bytes(follower) + STORAGE.log_room_bytes + 4000
    world.run(60)
    assert not follower.events(SnapshotTaken)
    assert world.leader.desk.store.counters.compactions <= 1
    world.open()
    for number in range(60):
        world.take(f"key {number}")
    world.until(lambda: follower.events(SnapshotTaken), seconds=20)


def test_a_snapshot_shrinks_for_a_full_follower_even_after_a_backups_compaction() -> None:
    """Reproduces a backup that left the snapshot of a cleared map as large as it was."""
    storage = attrs.evolve(STORAGE, compaction_log_bytes=1 << 20, reserve_bytes=1 << 20)
    world = Members(disks=grown(), storage=storage)
    world.start()
    leader, follower = world.elect(), world[3]
    leader.files.capacity_bytes = used_bytes(leader) + storage.reserve_bytes * 9 // 8
    follower.files.capacity_bytes = used_bytes(follower) + STORAGE.log_room_bytes + 4000
    world.until(lambda: follower.events(SnapshotDelayed))
    world.open()
    for number in range(60):
        world.take(f"key {number}")
    world.run(1)
    index = leader.replica.multiplexer.index
    leader.replica.compacting.request(index)
    leader.replica.timer.request()
    world.until(lambda: leader.replica.compacting.index >= index)
    world.until(lambda: follower.events(SnapshotTaken), seconds=20)


def test_a_snapshot_that_does_not_fit_into_memory_is_given_up() -> None:
    """Reproduces a member that died at each start, with two states in its memory."""
    world = Members(disks=grown())
    world.storage[3] = attrs.evolve(STORAGE, memory_reserve_bytes=1000)
    world.start()
    follower = world[3]
    install = follower.replica.snapshots.install
    follower.replica.free_memory = lambda: 499 if install._budget.restore_floor_bytes else 5000
    world.run(25)
    assert [one.retry_in_s for one in follower.events(SnapshotTooLarge)][:1] == [10]
    assert "more memory" in str(follower.events(SnapshotTooLarge)[0])
    assert not follower.events(SnapshotTaken)
    follower.replica.free_memory = lambda: 100  # each attempt took half of what the last had left
    world.run(30)
    assert not follower.events(SnapshotTaken)
    follower.replica.free_memory = lambda: 300  # low, and it gets no lower
    world.until(lambda: follower.events(SnapshotTaken), seconds=200)


@pytest.mark.parametrize("is_smaller", [False, True])
def test_the_pause_after_that_ends_only_for_a_smaller_one(is_smaller: bool) -> None:
    """Reproduces a member that was sent the whole state again after each compaction."""
    world = Members(disks=grown())
    world.storage[3] = attrs.evolve(STORAGE, memory_reserve_bytes=1000)
    world.start()
    leader, follower = world.elect(), world[3]
    install = follower.replica.snapshots.install
    follower.replica.free_memory = lambda: 499 if install._budget.restore_floor_bytes else 5000
    world.until(lambda: len(follower.events(SnapshotTooLarge)) == 3, seconds=60)
    follower.replica.free_memory = lambda: 5000
    world.open()
    for number in range(60 if is_smaller else 1):
        world.take(f"key {number}")
    world.run(1)
    leader.replica.compacting.request(leader.replica.multiplexer.index)
    leader.replica.timer.request()
    world.run(25)
    assert bool(follower.events(SnapshotTaken)) == is_smaller
    world.until(lambda: follower.events(SnapshotTaken), seconds=30)


def test_the_memory_is_looked_at_after_each_large_record(monkeypatch: pytest.MonkeyPatch) -> None:
    """A control group kills the process, where an address space would raise MemoryError."""
    monkeypatch.setattr("folkmoot.core.snapshot.install.RECORD_BYTES_PER_STEP", 1)
    world = Members(disks=grown())
    world.storage[3] = attrs.evolve(STORAGE, memory_reserve_bytes=1000)
    world.start()
    install, seen = world[3].replica.snapshots.install, []

    def free_memory() -> int:
        if install._source is not None and install.live_count is None:
            seen.append(install._source.record_bytes)
        return 5000

    world[3].replica.free_memory = free_memory
    world.until(lambda: world[3].events(SnapshotTaken))
    assert len(set(seen)) >= 3, "at the start, after the core, and after a resource"


def test_a_snapshot_is_given_up_where_one_step_does_not_fit(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Reproduces a member that died at each start over 64 lists of a megabyte."""
    world = Members(disks=grown())
    world.start()
    follower = world[3]
    with monkeypatch.context() as patch:
        too_much = map(bytes, [1 << 60])
        patch.setattr(follower.replica.snapshots.install, "_restoring", lambda *_: too_much)
        world.until(lambda: follower.events(SnapshotTooLarge))
    world.until(lambda: follower.events(SnapshotTaken), seconds=60)


@pytest.mark.parametrize("free_bytes", [2000, 100_000, 1 << 30])
def test_a_partial_transfer_is_deleted_if_the_log_needs_its_space(free_bytes: int) -> None:
    """Reproduces a member that stopped at each start: another leader sent it the log instead."""
    world = Members(disks=disks_with_a_whole_log_at_2())
    world.storage[2] = WHOLE_LOG
    world.storage[3] = attrs.evolve(STORAGE, reserve_bytes=1 << 20)
    world.start(1, 3)
    follower = world[3]
    halfway(world)
    world[1].kill()
    follower.kill()
    follower.start()  # which cuts off what was half written
    follower.kill()
    follower.files.capacity_bytes = used_bytes(follower) + free_bytes
    follower.start()
    follower.desk.holds_compactions = True  # one that passes the snapshot would remove it, too
    world.run(3)
    has_room_for_the_log = free_bytes >= STORAGE.log_room_bytes
    assert bool(follower.files.list("incoming")) is has_room_for_the_log
    if has_room_for_the_log:
        world[2].start()
        world.run(6)
        assert bool(follower.files.list("incoming")) is (free_bytes > 1 << 20)
        follower.desk.holds_compactions = False
        world.settle()


def test_a_snapshot_that_is_being_installed_is_not_deleted_for_space() -> None:
    world = world_of()
    hold_in(world, "stopping")
    receiver = world[3].replica.snapshots.receiver
    receiver._log_end = -1
    receiver.make_room(has_refused_log=True)
    assert receiver.is_complete


def test_a_low_disk_alone_ends_no_transfer() -> None:
    world = Members(disks=grown(), storage=attrs.evolve(STORAGE, transfer_bytes_per_s=2000))
    world.storage[3] = attrs.evolve(STORAGE, reserve_bytes=1 << 20)
    world[3].files.capacity_bytes = 100_000
    world.start()
    world.settle()
    assert len(world[3].events(SnapshotBegun)) == 1


# -- what the follower was doing -------------------------------------------------------------


def test_a_compaction_that_is_under_way_gives_way() -> None:
    """And nothing that was frozen of the old state goes into a later one."""
    world = Members().with_session()
    for number in range(100):
        world.put(f"key {number % 60}", [number, "." * 100])
    world.settle()
    follower = next(one for one in world.up if one.node_id != world.leader_id)
    follower.desk.holds_compactions = True
    for number in range(100):
        world.put(f"key {number % 60}", [number, ":" * 100])
    world.settle()
    assert follower.desk.compaction is not None
    isolated(world, follower.node_id)
    churn_beyond(world, follower)
    world.pass_on = lambda one: [one]
    world.settle()
    assert len(follower.events(SnapshotTaken)) == 1
    assert follower.desk.compaction is None
    follower.desk.holds_compactions = False
    grow(world, 60)
    world.settle()
    before = follower.desk.store.compaction.index
    assert before > follower.events(SnapshotTaken)[0].index, "it compacts again"
    check_snapshot(world, follower)


def churn_beyond(world: Members, follower: OneMember) -> None:
    """Write until the leader's log starts behind what the follower has."""
    last_index = follower.replica.raft.last_index
    world.open()
    leader = world.leader
    while leader.replica.raft.log.start_index <= last_index:
        for number in range(20):
            world.put(f"key {number}", ";" * 100)
        world.run(1.1)


@pytest.mark.parametrize("is_handed_over", [False, True])
def test_a_compaction_that_was_stopped_for_nothing_is_done_later(
    is_handed_over: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """What it had frozen must not get lost: items would live that are dead."""
    monkeypatch.setattr(compacting, "SLICE_BYTES", 1)
    world = Members(2).with_session()
    one = world.leader
    one.desk.holds_compactions = True

    def is_under_way() -> bool:
        if is_handed_over:
            return one.desk.compaction is not None
        return one.replica.compacting.is_slicing

    for number in range(60):  # a record each, and a slice
        world.do([[f"scratch {number}", "scratch", 1, {}], "add", [1]])
    while not is_under_way():
        assert world.sequence < 500, "nothing was frozen"
        world.put(f"key {world.sequence % 20}", [world.sequence, "!" * 100])
    policy = one.replica.compacting
    policy.stop()
    one.desk.stop_compaction(lambda _: None)
    world.run(1)
    for _ in range(40):
        world.put(f"key {world.sequence % 20}", [world.sequence, "?" * 100])
    policy.resume()
    one.desk.holds_compactions = False
    world.run(12)
    assert policy.index > 0
    check_snapshot(world, one)


def check_snapshot(world: Members, one: OneMember) -> None:
    """Compact up to the end: exactly what is there lives, and nothing else."""
    replica = one.replica
    index = replica.multiplexer.index
    world.until(lambda: replica.compacting.request(index))
    machines = [one.machine for one in replica.multiplexer.directory.resources.values()]
    things = sum(len(getattr(machine, "things", ())) for machine in machines)
    assert one.desk.store.snapshot.status()["live_entries"] == things
    one.kill()
    one.start()
    world.settle()


# -- clients of the follower -------------------------------------------------------------------


class Client:
    """A client that speaks to one server in frames."""

    def __init__(self, one: OneMember, now: float) -> None:
        self.one = one
        self.now = now
        self.link = Link()
        self.connection = ClientConnection(self.link, one.replica.clients.answers.unflushed)
        one.replica.add_connection(self.connection)
        self.send(FrameType.HELLO, PROTOCOL_VERSION, "client", b"", PROGRAM_LEVEL, "test")

    def send(self, frame_type: FrameType, *fields: Any) -> None:
        for kind, _, body in FrameReader(1 << 20).feed(encode(frame_type, *fields)):
            self.one.replica.clients.frames(self.connection, [(kind, 0, body)], self.now)

    def commands(self, session: int, first: int, *operations: Any, low_water: int = 0) -> None:
        body = encode_commands(session, first, low_water, 0, list(operations))
        self.one.replica.clients.frames(self.connection, [(FrameType.COMMANDS, 0, body)], self.now)

    def on_received(self, frame_type: FrameType) -> list[list[Any]]:
        frames = FrameReader(1 << 20).feed(b"".join(self.link.writes))
        return [decode(kind, body) for kind, _, body in frames if kind == frame_type]


SECRET = b"s" * SECRET_BYTES
PUSH = [["scratch", "scratch", 1, {}], "push", ["once"]]
WATCH = [["scratch", "scratch", 1, {}], "watch", []]


def test_clients_of_the_follower_are_sent_away_and_resume() -> None:
    """What they sent takes effect once, and what they are owed is still owed."""
    world = Members().with_leader()
    follower = world[3] if world.leader_id != 3 else world[2]
    client = Client(follower, world.now)
    client.send(FrameType.OPEN_SESSION, SECRET, 100_000, "client")
    world.until(lambda: client.on_received(FrameType.SESSION))
    session = client.on_received(FrameType.SESSION)[0][0]
    client.commands(session, 1, WATCH, PUSH)
    world.until(lambda: client.on_received(FrameType.RESULTS))
    world.settle()
    isolated(world, follower.node_id)
    client.commands(session, 3, PUSH, low_water=2)
    world.run(0.1)
    # It is forwarded once more than it is answered: the leader applies it meanwhile.
    world.open()
    world.do([["scratch", "scratch", 1, {}], "add", [5]])
    world.propose(group_of(session, 3, PUSH))
    churn_beyond(world, follower)
    world.pass_on = lambda one: [one]
    world.until(lambda: follower.events(SnapshotTaken))
    assert "installed a snapshot" in client.link.reason
    assert not follower.replica.table.connections
    assert follower.replica.outstanding.size_bytes == 0
    world.settle()

    client = Client(follower, world.now)
    client.send(FrameType.RESUME_SESSION, session, SECRET, 0, 3)
    world.until(lambda: client.on_received(FrameType.SESSION))
    assert client.on_received(FrameType.SESSION)[0][3] == 3, "the last sequence that took effect"
    client.commands(session, 3, PUSH, low_water=2)
    world.until(lambda: client.on_received(FrameType.RESULTS))
    assert client.on_received(FrameType.RESULTS)[-1][0] == 3
    assert client.on_received(FrameType.RESULTS)[-1][2][0][1] == ["once", "once"]
    kinds = [
        unpack(one)[1] for e in client.on_received(FrameType.EVENTS) for b in e[0] for one in b[2]
    ]
    assert kinds == ["added"]
    world.settle()


def group_of(session: int, first: int, *operations: Any) -> Group:
    body = encode_commands(session, first, 2, 0, list(operations))
    return Group(Kind.COMMANDS, len(operations), body)


@pytest.mark.parametrize("lacking_bytes", [0, 1])
def test_backups_and_transfers_leave_the_logs_reserved_space_free(lacking_bytes: int) -> None:
    """Reproduces servers that stopped at the segment which they began for these."""
    world = Members(disks=grown())
    world.start(1, 3)
    archive = world[1].desk.store.archive()
    assert archive is not None

    def leave(node_id: int, spare_bytes: int) -> Any:
        store, files = world[node_id].desk.store, world[node_id].files
        files.capacity_bytes = 1 << 30
        files.capacity_bytes -= store.space().spare_bytes - spare_bytes + lacking_bytes
        return store

    BeginReceiving(archive.encoded).run(world[3].desk.store)  # the table takes room, too
    assert Roll().run(leave(1, 0)) is not bool(lacking_bytes)
    answer = BeginReceiving(archive.encoded).run(leave(3, archive.table.size_bytes))
    assert isinstance(answer, StorageFull) is bool(lacking_bytes)


def test_a_partial_snapshot_that_keeps_the_log_out_is_removed() -> None:
    world = Members(disks=disks_with_a_whole_log_at_2())
    world.storage[2] = WHOLE_LOG
    world.storage[3] = attrs.evolve(STORAGE, reserve_bytes=1 << 20)
    world.start(1, 3)
    follower = world[3]
    halfway(world)
    world[1].kill()
    world.run(1)
    follower.files.capacity_bytes = used_bytes(follower) + STORAGE.log_room_bytes
    assert follower.files.list("incoming")
    world[2].start()
    world.until(lambda: not follower.files.list("incoming"))
