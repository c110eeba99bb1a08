"""Saving a backup from a member while traffic goes on; and what is refused and given up."""

from __future__ import annotations

from typing import Any

import attrs
import pytest

from folkmoot.core.budget.reserve import ReserveChanged
from folkmoot.core.errors import StorageFull
from folkmoot.core.protocol.batch import Group, Kind
from folkmoot.core.protocol.client_frames import (
    PROTOCOL_VERSION,
    FrameType,
    decode,
    encode,
    encode_commands,
)
from folkmoot.core.protocol.frame import FrameReader
from folkmoot.core.protocol.levels import PROGRAM_LEVEL
from folkmoot.core.protocol.snapshot_files import ArchiveTable
from folkmoot.core.replica.serving.connection import ClientConnection
from folkmoot.core.snapshot import backups
from folkmoot.core.snapshot.backups import (
    BACKUPS_MAX,
    READ_BYTES_MAX,
    READS_MAX,
    SILENCE_S,
    STALLED_S,
)
from folkmoot.core.state.multiplexer import Multiplexer
from folkmoot.server.storage.backups.backup_file import Backup, BackupWriter
from tests.support.core.members import REGISTRY, STORAGE, Members, OneMember, finish
from tests.support.replica.links import Link
from tests.support.storage.faulty_files import FaultyFiles


class Operator:
    """Somebody who asks a member, on a connection of his own."""

    def __init__(self, world: Members, member: OneMember, origin: str = "") -> None:
        self.world = world
        self.member = member
        self.link = Link()
        self.clients = member.replica.clients
        self.connection = ClientConnection(self.link, self.clients.answers.unflushed, origin)
        member.replica.add_connection(self.connection)
        self.tell(
            encode(FrameType.HELLO, PROTOCOL_VERSION, "client", b"", PROGRAM_LEVEL, "operator")
        )
        self.asked = 0
        self.answers: dict[int, tuple[str | None, Any]] = {}

    def tell(self, data: bytes) -> None:
        frames = FrameReader(1 << 20).feed(data)
        self.clients.frames(self.connection, frames, self.world.now)
        self.clients.answers.flush()

    def send(self, operation: str, *arguments: Any) -> int:
        """Ask; return the question's number."""
        self.asked += 1
        self.tell(encode(FrameType.ADMIN, self.asked, operation, list(arguments)))
        return self.asked

    def answer(self, number: int) -> tuple[str | None, Any] | None:
        """The answer to a question, if there is one: error code and result."""
        for frame_type, _, body in FrameReader(1 << 24).feed(b"".join(self.link.writes)):
            if frame_type == FrameType.ADMIN_RESULT:
                found, code, result = decode(frame_type, body)
                self.answers[found] = code, result
        self.link.writes.clear()
        return self.answers.get(number)

    def ask(self, operation: str, *arguments: Any) -> tuple[str | None, Any]:
        """Ask, and wait for the answer."""
        number = self.send(operation, *arguments)
        self.world.until(lambda: self.answer(number) is not None)
        return self.answers[number]

    def begin(self, index: int) -> bytes:
        """Ask until the snapshot is there; return its table."""
        for _ in range(100):
            code, answer = self.ask("snapshot_begin", index)
            assert code is None, answer
            if answer["phase"] == "ready":
                table: bytes = answer["table"]
                return table
            self.world.step()
        raise AssertionError("it does not become ready")

    def save(self, index: int) -> Backup:
        """Save a whole backup."""
        files = FaultyFiles()
        writer = BackupWriter(files, "partial", self.begin(index))
        for number, one in enumerate(writer.table.files):
            for offset in range(0, one.entry.end, 700):
                size_bytes = min(700, one.entry.end - offset)
                code, data = self.ask("snapshot_read", number, offset, size_bytes)
                assert code is None, data
                writer.append(number, data)
        assert self.ask("snapshot_end") == (None, True)
        writer.finish("backup", "now", "a test", 0, [])
        backup = Backup.open(files, "backup")
        finish(backup.verify())
        return backup


def cluster(count: int = 1) -> Members:
    return Members(count).with_session()


def pins(member: OneMember) -> dict[str, int]:
    return member.desk.store.snapshot._pins


class Traffic:
    """A put in every step in which none is under way; the digest at every index is noted."""

    def __init__(self, world: Members) -> None:
        self.world = world
        self.written = 0
        self.digests: dict[int, bytes] = {}
        self._step = world.step
        world.step = self.step  # type: ignore[method-assign]

    def step(self) -> None:
        self._step()
        world, replica = self.world, self.world.leader.replica
        for member in world.up:
            state = member.replica.multiplexer
            self.digests[state.index] = state.digest()
        if replica.raft.last_index == replica.multiplexer.index:
            self.written += 1
            world.sequence += 1
            operation = [["shelf", "shelf", 1, {}], "put", [f"k{self.written % 7}", self.written]]
            first = world.sequence
            body = encode_commands(world.session, first, first - 1, 0, [operation])
            replica.raft.propose([Group(Kind.COMMANDS, 1, body)], world.now)

    def stop(self) -> None:
        self.world.step = self._step  # type: ignore[method-assign]


@pytest.fixture
def world():
    return cluster()


def test_a_backup_under_load_has_one_revision_with_all_acknowledged_writes() -> None:
    world = cluster(3)
    for at in range(60):
        world.put(f"k{at}", "." * 100)
    acknowledged = world.leader.replica.multiplexer.index
    operator = Operator(world, world.leader)
    traffic = Traffic(world)
    backup = operator.save(acknowledged)
    traffic.stop()
    point = backup.table.point
    assert point.index >= acknowledged
    assert traffic.written > 5
    limits = world.leader.replica.config.limits
    state = finish(Multiplexer.restoring(REGISTRY, limits, backup.source()))
    assert state.digest() == traffic.digests[point.index]
    world.settle()
    assert not pins(world.leader)


def test_a_snapshot_that_is_there_is_enough(world) -> None:
    world.put("a", 1)
    operator = Operator(world, world.leader)
    first = operator.save(world.leader.replica.multiplexer.index)
    again = operator.save(first.table.point.index)
    assert again.id == first.id, "equal ids mean equal content"


def test_a_follower_can_be_asked_too() -> None:
    world = cluster(3)
    world.put("a", 1)
    index = world.leader.replica.multiplexer.index
    follower = next(one for one in world.up if one is not world.leader)
    backup = Operator(world, follower).save(index)
    assert backup.table.point.index >= index


def test_an_open_backup_stays_readable_during_compactions(world) -> None:
    for at in range(30):
        world.put(f"k{at}", "." * 100)
    member = world.leader
    operator = Operator(world, member)
    writer = BackupWriter(
        FaultyFiles(), "partial", operator.begin(member.replica.multiplexer.index)
    )
    before = set(member.files.list("prefix"))
    for at in range(300):
        world.put(f"k{at % 30}", "," * 100)
    assert member.replica.compacting.index > writer.table.point.index, "nothing was compacted"
    for number, one in enumerate(writer.table.files):
        _, data = operator.ask("snapshot_read", number, 0, one.entry.end)
        writer.append(number, data)
    state = finish(Multiplexer.restoring(REGISTRY, member.replica.config.limits, writer.source()))
    assert state.index == writer.table.point.index
    assert before <= set(member.files.list("prefix"))
    operator.clients.table.closed(operator.connection)
    world.run(0.1)
    assert not before & set(member.files.list("prefix")), "nobody needs them any more"


def test_a_read_under_way_when_its_backup_ends_finds_its_file(world) -> None:
    """Reproduces a server that stopped: 1. a read is posted, then its connection closes; 2. a
    compaction that replaces the files is installed; 3. the read finds no file.
    """
    for at in range(30):
        world.put(f"k{at}", at)
    member = world.leader
    operator = Operator(world, member)
    operator.begin(member.replica.multiplexer.index)
    member.desk.holds_compactions = True
    while member.desk.compaction is None:
        world.put("k", "." * 500)
    operator.send("snapshot_read", 0, 0, 100)
    member.turn()
    operator.clients.table.closed(operator.connection)
    member.desk.finish_compaction()
    member.desk.work()
    assert not pins(member)


def test_concurrent_backups_are_limited(world) -> None:
    world.put("a", 1)
    index = world.leader.replica.multiplexer.index
    operators = [Operator(world, world.leader) for _ in range(BACKUPS_MAX + 1)]
    for one in operators[:-1]:
        one.begin(index)
    code, text = operators[-1].ask("snapshot_begin", index)
    assert (code, text) == (
        "overloaded",
        f"this server is already saving {BACKUPS_MAX} backups: retry later",
    )
    operators[0].clients.table.closed(operators[0].connection)
    operators[-1].begin(index)


def test_an_index_that_never_comes_takes_no_place(world) -> None:
    """Reproduces four idle connections that kept everybody from saving a backup."""
    world.put("a", 1)
    for _ in range(BACKUPS_MAX):
        assert Operator(world, world.leader).ask("snapshot_begin", 1 << 60)[0] is None
    assert len(world.leader.replica.snapshots.backups) == 0
    Operator(world, world.leader).save(world.leader.replica.multiplexer.index)


@pytest.mark.heavy
@pytest.mark.parametrize("asks_for", ["the same files", "newer files", "the same bytes"])
def test_one_that_stands_still_gives_way(world, asks_for: str) -> None:
    world.put("a", 1)
    multiplexer = world.leader.replica.multiplexer
    index = multiplexer.index
    idle = [Operator(world, world.leader) for _ in range(BACKUPS_MAX)]
    for one in idle:
        one.begin(index)
        one.ask("snapshot_read", 0, 0, 10)
    newcomer = Operator(world, world.leader)
    for _ in range(3):
        assert newcomer.ask("snapshot_begin", index)[0] == "overloaded"
        world.put("b", 2)
        for one in idle:
            if asks_for == "the same bytes":
                one.ask("snapshot_read", 0, 0, 10)
            else:
                one.begin(index if asks_for == "the same files" else multiplexer.index)
        world.run(STALLED_S / 3)
    newcomer.save(index)


def test_one_host_does_not_take_all_places(world) -> None:
    world.put("a", 1)
    index = world.leader.replica.multiplexer.index
    for _ in range(BACKUPS_MAX):
        Operator(world, world.leader, "crowd").begin(index)
    others = [Operator(world, world.leader, "single") for _ in range(3)]
    for one in others[:2]:
        one.begin(index)
    assert others[2].ask("snapshot_begin", index)[0] == "overloaded"
    assert Operator(world, world.leader, "crowd").ask("snapshot_begin", index)[0] == "overloaded"


@pytest.mark.slow
def test_one_that_nobody_reads_is_given_up(world) -> None:
    world.put("a", 1)
    operator = Operator(world, world.leader)
    operator.begin(world.leader.replica.multiplexer.index)
    world.run(SILENCE_S - 1)
    assert operator.ask("snapshot_read", 0, 0, 10)[0] is None
    assert pins(world.leader)
    world.run(SILENCE_S + 1)
    assert not pins(world.leader)
    code, text = operator.ask("snapshot_read", 0, 0, 10)
    assert (code, "closed" in text) == ("bad_command", True)


def test_one_whose_connection_goes_while_it_is_opened_is_closed(world) -> None:
    world.put("a", 1)
    member = world.leader
    index = member.replica.multiplexer.index
    Operator(world, member).save(index)
    operator = Operator(world, member)
    operator.send("snapshot_begin", index)
    operator.clients.table.closed(operator.connection)
    world.run(0.1)
    assert not pins(member)


@pytest.mark.parametrize(
    ("arguments", "said"),
    [
        ([0, 0], "takes a file's number, an offset, a size in bytes"),
        ([0, 0, "10"], "takes a file's number"),
        ([0, -1, 10], "takes a file's number"),
        ([0, 0, 0], "0 bytes at offset 0 of file 0"),
        ([0, 0, READ_BYTES_MAX + 1], f"1 to {READ_BYTES_MAX} are allowed"),
        ([0, 1 << 40, 1], "of file 0"),
        ([99, 0, 1], "of file 99"),
    ],
)
def test_invalid_backup_reads_are_refused(world, arguments: list[Any], said: str) -> None:
    world.put("a", 1)
    operator = Operator(world, world.leader)
    assert operator.ask("snapshot_read", 0, 0, 10)[0] == "bad_command", "none is open"
    operator.begin(world.leader.replica.multiplexer.index)
    code, text = operator.ask("snapshot_read", *arguments)
    assert code == "bad_command"
    assert said in text


def test_reads_that_wait_are_limited(world) -> None:
    world.put("a", 1)
    operator = Operator(world, world.leader)
    operator.begin(world.leader.replica.multiplexer.index)
    numbers = [operator.send("snapshot_read", 0, 0, 1) for _ in range(READS_MAX + 1)]
    assert operator.answer(numbers[-1]) == (
        "overloaded",
        f"this backup has {READS_MAX} pending reads, the limit: wait for one",
    )
    world.run(0.5)
    assert all(operator.answer(number) is not None for number in numbers)


def test_no_faster_than_the_rate() -> None:
    world = Members(1, storage=attrs.evolve(STORAGE, transfer_bytes_per_s=1 << 10)).with_session()
    for at in range(10):
        world.put(f"k{at}", "." * 400)
    operator = Operator(world, world.leader)
    begun = world.now
    backup = operator.save(world.leader.replica.multiplexer.index)
    least_s = backup.table.size_bytes / 1024 - 1.0
    assert least_s > 2
    assert world.now - begun > least_s


def test_a_backup_delayed_by_the_rate_limit_is_not_closed_as_idle(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(backups, "SILENCE_S", 3.0)
    world = Members(1, storage=attrs.evolve(STORAGE, transfer_bytes_per_s=1 << 10)).with_session()
    for at in range(30):
        world.put(f"k{at}", "." * 1000)
    operator = Operator(world, world.leader)
    table = ArchiveTable.decode(operator.begin(world.leader.replica.multiplexer.index))
    sizes = [one.entry.end for one in table.files]
    number = sizes.index(max(sizes))
    assert sizes[number] > 5 * 1024, "the second read waits for longer than the silence allowed"
    numbers = [operator.send("snapshot_read", number, 0, size) for size in (sizes[number], 1)]
    world.run(20)
    answers = [operator.answer(one) for one in numbers]
    assert [answer and (answer[0], len(answer[1])) for answer in answers] == [
        (None, sizes[number]),
        (None, 1),
    ]


def test_one_that_is_begun_anew_lets_its_first_files_go(world) -> None:
    world.put("a", 1)
    member = world.leader
    operator = Operator(world, member)
    first = operator.begin(member.replica.multiplexer.index)
    world.put("b", 2)
    assert operator.begin(member.replica.multiplexer.index) != first
    assert operator.ask("snapshot_end") == (None, True)
    world.run(0.1)
    assert not pins(member)


def test_an_index_that_is_not_committed_is_waited_for_and_nothing_is_compacted_for_it(
    world,
) -> None:
    world.put("a", 1)
    member = world.leader
    operator = Operator(world, member)
    code, answer = operator.ask("snapshot_begin", 1 << 50)
    assert (code, answer["phase"]) == (None, "preparing")
    world.run(1.0)
    assert member.replica.compacting.index == 0
    assert not member.replica.compacting.is_due


def test_a_full_disk_is_told_instead_of_waiting_for_ever(world) -> None:
    world.put("a", 1)
    member = world.leader
    index = member.replica.multiplexer.index
    member.desk.store.roll()
    member.files.capacity_bytes = 0
    operator = Operator(world, member)
    assert operator.ask("snapshot_begin", index)[1]["phase"] == "preparing"
    world.run(0.1)
    code, text = operator.ask("snapshot_begin", index)
    assert code == "storage_full"
    assert "too full for the compaction" in text


def with_deleted_values(**settings):
    """Return a cluster whose snapshot has many files, each with a little deleted data."""
    world = Members(1, attrs.evolve(STORAGE, **settings))
    world.is_persistent = True
    world.with_session()
    for number in range(160):
        world.put(f"key {number}", "x" * 500 if number % 4 else "a secret")
    Operator(world, world.leader).save(world.leader.replica.multiplexer.index)
    for number in range(0, 160, 4):
        world.take(f"key {number}")
    Operator(world, world.leader).save(world.leader.replica.multiplexer.index)
    world.run(2.0)
    assert secrets_in(world) > 30
    return world


def secrets_in(world):
    member = world.leader
    files = member.desk.store.snapshot.items_files
    return sum(member.files.read(one.name).count(b"a secret") for one in files)


def erased(world):
    """Save a backup that erases deleted data, and return what the server says of it."""
    operator, index = Operator(world, world.leader), world.leader.replica.multiplexer.index
    world.until(lambda: operator.ask("snapshot_begin", index, True)[1]["phase"] == "ready")
    result = operator.ask("snapshot_begin", index, True)[1]["erased"]
    operator.save(index)
    return result


@pytest.mark.heavy
@pytest.mark.parametrize(
    ("spare_bytes", "is_erased"), [(0, False), (14_000, True), (1 << 20, True)]
)
def test_deleted_data_is_erased_as_far_as_space_allows(spare_bytes, is_erased):
    world = with_deleted_values()
    files = world.leader.files
    world.leader.desk.store.keep_past(is_wanted=False)
    files.capacity_bytes = files._used_bytes() + STORAGE.log_room_bytes + spare_bytes
    assert erased(world) == is_erased == (not secrets_in(world))


@pytest.mark.heavy
def test_erasing_ends_although_clients_keep_overwriting_values():
    world = with_deleted_values()
    traffic = Traffic(world)
    assert erased(world)
    assert traffic.written
    assert not secrets_in(world)


def test_a_backup_is_saved_although_the_disk_fills_while_erasing(monkeypatch):
    def refuse(*_):
        raise StorageFull("another program has filled the disk")

    world = with_deleted_values()
    monkeypatch.setattr(world.leader.files, "create", refuse)
    assert not erased(world)


@pytest.mark.heavy
@pytest.mark.parametrize("has_other_backup", [False, True])
def test_erasing_never_makes_the_disk_low(has_other_backup):
    """The past, or another backup, keeps the files that erasing replaces."""
    world = with_deleted_values(reserve_bytes=1 << 16)
    member = world.leader
    if has_other_backup:
        member.desk.store.keep_past(is_wanted=False)
        Operator(world, member).begin(member.replica.multiplexer.index)
    member.files.capacity_bytes = member.files._used_bytes() + 95_000
    assert erased(world) != has_other_backup
    world.run(2.0)
    assert not member.events(ReserveChanged)


def test_status_says_how_many_there_are(world) -> None:
    world.put("a", 1)
    operator = Operator(world, world.leader)
    assert operator.ask("status")[1]["backups"] == 0
    operator.begin(world.leader.replica.multiplexer.index)
    assert operator.ask("status")[1]["backups"] == 1


def test_an_operation_that_is_not_known_is_told_with_those_that_are(world) -> None:
    code, text = Operator(world, world.leader).ask("snapshot")
    assert code == "bad_command"
    assert "snapshot_begin" in text
    assert "status" in text
