"""What clients hear, and when: as there is room, in turns, and within the limits of a server."""

from __future__ import annotations

import itertools
from collections.abc import Iterator
from typing import Any

import pytest

from folkmoot.core.errors import Overloaded
from folkmoot.core.protocol.client_frames import PROTOCOL_VERSION, FrameType, decode, encode
from folkmoot.core.protocol.frame import Frame, FrameReader
from folkmoot.core.protocol.levels import PROGRAM_LEVEL
from folkmoot.core.replica.admin import dispatch as admin_requests
from folkmoot.core.replica.admin.dispatch import ADMIN_WORK
from folkmoot.core.replica.applier import APPLY_S
from folkmoot.core.replica.serving import output as client_output
from folkmoot.core.replica.serving.connection import ClientConnection
from folkmoot.core.replica.serving.output import TURN_BYTES, TURN_S
from folkmoot.core.snapshot import compaction_policy
from folkmoot.core.state.machine import Registry
from tests.support.core.members import STORAGE, Members
from tests.support.replica.links import Client, Link, Slow, served

MAP = ["m", "map", 1, {}]
BIG = b"x" * 400_000
NEVER = 1 << 62


def read(
    number: int, *operations: Any, level: str = "linearizable", at_least: int = 0, after: int = 0
) -> Frame:
    return (
        FrameType.READ,
        0,
        encode(FrameType.READ, number, level, at_least, after, list(operations))[6:],
    )


def values(client: Client, number: int) -> list[Any]:
    """What a request was answered, in order, over all frames."""
    frames = client.heard(FrameType.READ_RESULTS)
    return [value for found, _, some, _ in frames if found == number for value in some]


def test_one_read_may_ask_for_more_than_any_link_takes() -> None:
    """Reproduces 2,000 `get`s of 40 KiB that changed the leader ten times."""
    world = served()
    client = Client(world)
    client.send(client.commands([MAP, "set", ["k", BIG]]))
    world.until(lambda: client.answered == 1)
    client.link.writes.clear()
    client.send(read(7, *[[MAP, "get", ["k"]]] * 50))
    world.step()
    world.until(lambda: not client.clients.answers.ready)
    assert values(client, 7) == [BIG] * 50
    most = max(map(len, client.link.writes))
    assert most <= 2 << 20, "a turn is short, whatever is asked for"


def test_a_small_read_does_not_wait_for_a_large_one() -> None:
    """Reproduces a client that left a busy server: its question whether it serves stood behind."""
    world = served()
    client = Client(world)
    client.send(client.commands([MAP, "set", ["k", BIG]]))
    world.until(lambda: client.answered == 1)
    client.send(read(1, *[[MAP, "get", ["k"]]] * 50), read(2, [MAP, "size", []]))
    world.step()
    assert values(client, 2) == [1]
    assert 0 < len(values(client, 1)) < 5


def test_output_to_a_full_link_pauses_and_resumes_without_loss() -> None:
    world = served()
    slow, other = Client(world), Client(world)
    slow.send(slow.commands([MAP, "set", ["k", BIG]]))
    world.until(lambda: slow.answered == 1)
    slow.link.is_full = True
    slow.send(slow.commands(*[[MAP, "set", ["k", BIG]]] * 2), read(1, [MAP, "get", ["k"]]))
    other.send(other.commands([MAP, "get_and_forget", []]), read(1, [MAP, "get", ["k"]]))
    world.until(lambda: values(other, 1))
    world.run(1.0)
    assert (slow.answered, values(slow, 1)) == (1, [])
    assert not slow.clients.answers.ready, "the loop does not turn for a link without room"
    slow.link.is_full = False
    slow.clients.answers.resume_output(slow.connection)
    world.step()
    assert (slow.answered, values(slow, 1)) == (3, [BIG])


@pytest.mark.parametrize("is_memory_low", [False, True])
def test_beyond_the_limit_for_all_who_has_not_read_for_the_longest_is_sent_away(
    is_memory_low: bool,
) -> None:
    """Reproduces 31 clients that asked for 30 MB each, read nothing, and took 613 MiB.

    And 130 that did so while memory was low: they used up the reserve, and the servers stopped.
    """
    world = served(unsent_bytes_max=1 << (28 if is_memory_low else 20))
    if is_memory_low:
        memory = world[1].replica.space.memory
        memory.reserve_bytes = 8 << 20
        memory.observe(7 << 20)
    clients = [Client(world) for _ in range(4)]
    for client in clients:
        client.link.is_full, client.link.unsent_bytes = True, 300_000
        client.connection.send(FrameType.LEADER, 1, "")
        world.step()
    assert "has been blocked the longest" in clients[0].link.reason
    assert clients[0].link.reason.startswith("aborted"), "to flush it would keep what it holds"
    assert [client.link.reason for client in clients[1:]] == [""] * 3


def test_reads_that_wait_are_weighed() -> None:
    """Reproduces 107 frames of reads that took 1.7 GiB, as each was decoded when it came."""
    world = served(pending_read_bytes_per_client=1 << 16, pending_read_bytes_max=3 << 16)
    many = [[0, "find", ["xxxxx"]]] * 200
    clients = [Client(world) for _ in range(4)]
    for client in clients:
        for number in range(30):
            client.send(read(number, *many, level="sequential", after=NEVER))
            world.step()
    reads = world[1].replica.reads
    assert reads.size_bytes <= 3 << 16
    (_, _, _, errors), *_ = clients[0].heard(FrameType.READ_RESULTS)
    assert errors[0][1] == "overloaded"
    assert len(errors) == 200
    assert any("this connection has the most" in client.link.reason for client in clients)


def test_a_read_of_a_connection_whose_session_moves_away_counts_no_more() -> None:
    """Found by the simulator: it was answered to nobody, and subtracted twice."""
    world = served()
    old, new = Client(world), Client(world)
    new.tell(encode(FrameType.CLOSE_SESSION, new.session_id))
    world.until(lambda: new.heard(FrameType.SESSION_ENDED))
    new.tell(encode(FrameType.RESUME_SESSION, old.session_id, b"secret %9d" % 1, 0, 1))
    old.send(read(1, [MAP, "size", []]))
    world.run(0.1)
    assert old.link.reason == "the session was resumed on another connection"
    assert values(old, 1) == []
    assert world[1].replica.reads.size_bytes == 0


SLOW = ["s", "slow", 1, {}]


@pytest.fixture
def slow() -> Iterator[Members]:
    """A cluster of one with such a machine."""
    world = Slow.world = Members(1, registry=Registry.of([Slow]))
    world.start()
    world.elect()
    Slow.called = 0
    yield world
    del Slow.world


def test_reads_that_take_long_are_answered_over_several_turns(slow: Members) -> None:
    """Reproduces 1,024 `describe`s, of few bytes each, that stopped a server for 32 s."""
    clients = [Client(slow), Client(slow)]
    for client in clients:
        client.send(read(1, *[[SLOW, "ask", []]] * 100, level="sequential"))
    member, most = slow[1], 0
    while any(len(values(client, 1)) < 100 for client in clients):
        before = Slow.called
        member.turn()
        most = max(most, Slow.called - before)
    assert Slow.called == 200
    assert most <= 1 + TURN_S / 0.01, "the clock is looked at after the first, too"


def test_one_slow_read_of_each_of_many_clients_is_answered_over_several_turns(
    slow: Members,
) -> None:
    clients = [Client(slow) for _ in range(50)]
    for client in clients:
        client.send(read(1, [SLOW, "ask", []], level="sequential"))
    member, most = slow[1], 0
    while any(not values(client, 1) for client in clients):
        before = Slow.called
        member.turn()
        most = max(most, Slow.called - before)
    assert most <= 1 + TURN_S / 0.01


def test_batches_that_take_long_are_applied_over_several_turns(slow: Members) -> None:
    client, member = Client(slow), slow[1]
    for _ in range(20):
        client.send(client.commands([SLOW, "do", []]))
        member.turn()  # a batch of its own, which is durable together with the others
    member.write()
    member.turn()
    assert 1 <= Slow.called <= APPLY_S / 0.01 + 1
    slow.until(lambda: client.answered == 20)


def test_large_records_that_one_frame_touches_are_saved_over_several_turns(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A frame of 110 small commands stopped a server for 3 s while a compaction was beginning."""

    class Large(Slow):
        """Takes long to say what its state is."""

        type_name = "large"

        def snapshot(self) -> int:
            return self._work()

    monkeypatch.setattr(compaction_policy, "SLICE_BYTES", 1)
    world = Slow.world = Members(1, STORAGE, registry=Registry.of([Large]))
    world.start()
    world.elect()
    client, member = Client(world), world[1]
    names = [[str(number), "large", 1, {}] for number in range(50)]
    client.send(client.commands(*([name, "do", []] for name in names)))
    world.until(lambda: client.answered == 50)
    replica = member.replica
    replica.compacting.request(replica.multiplexer.index)
    world.until(lambda: replica.compacting.is_slicing)
    client.send(client.commands(*([name, "do", []] for name in names)))
    most = 0
    while client.answered < 100:
        before = Slow.called
        world.step()
        most = max(most, Slow.called - before)
    assert most <= 50 + APPLY_S / 0.01 + 2, "the commands themselves, and the records of one turn"
    del Slow.world


def test_many_small_reads_of_one_host_do_not_push_out_a_larger_one() -> None:
    world = served(pending_read_bytes_max=3 << 18)
    single = Client(world, origin="single")
    crowd = [Client(world, origin="crowd") for _ in range(4)]
    wait = read(1, [0, "find", ["x" * 2000]], level="sequential", after=NEVER)
    for client in [single, single, *crowd, *crowd]:
        client.send(wait)
        world.step()
    assert "this connection has the most" in "".join(client.link.reason for client in crowd)
    assert not single.link.reason


@pytest.mark.parametrize("level", ["linearizable", "lease", "sequential"])
def test_a_read_of_a_revision_beyond_the_end_of_the_log_is_refused(level: str) -> None:
    world = served()
    client = Client(world)
    client.send(read(1, [0, "find", ["x"]], level=level, at_least=NEVER))
    world.until(lambda: client.heard(FrameType.READ_RESULTS))
    ((_, index, _, errors),) = client.heard(FrameType.READ_RESULTS)
    assert errors[0][1] == "bad_command"
    assert f"at_least is {NEVER}, but the log ends at {index}" in errors[0][2]
    assert world[1].replica.reads.count == 0


def test_a_server_that_lags_answers_when_it_has_come_as_far_as_its_client() -> None:
    world = Members(3).with_leader()
    follower = next(one for one in world.up if one is not world.leader)
    client = Client(world, follower.node_id)
    world.pass_on = lambda one: [] if one.target == follower.node_id else [one]
    world.open()
    index = world.leader.replica.multiplexer.index
    assert follower.replica.raft.commit_index < index
    client.send(read(1, [0, "find", ["x"]], level="sequential", at_least=index))
    world.run(0.1)
    assert not client.heard(FrameType.READ_RESULTS)
    world.pass_on = lambda one: [one]
    world.until(lambda: client.heard(FrameType.READ_RESULTS))
    ((_, seen, _, errors),) = client.heard(FrameType.READ_RESULTS)
    assert (seen >= index, errors) == (True, None)


def test_a_connection_resumes_one_session_at_a_time() -> None:
    """Reproduces questions without number, which no limit counted while there was no leader; and
    two sessions on one connection, one of which was never let go of.
    """
    world = served()
    client = Client(world)
    link = Link()
    stranger = ClientConnection(link, client.clients.answers.unflushed)
    world[1].replica.add_connection(stranger)
    resume = encode(FrameType.RESUME_SESSION, client.session_id, b"x" * 16, 0, 1)
    frames = (
        encode(FrameType.HELLO, PROTOCOL_VERSION, "client", b"", PROGRAM_LEVEL, "stranger")
        + resume
        + resume
    )
    client.clients.backlog.add(stranger, FrameReader(1 << 20).feed(frames))
    world.step()
    assert "RESUME_SESSION on a connection that has a session" in link.reason
    assert world[1].replica.reads.count == 0


def test_a_read_that_was_answered_makes_room_for_the_next() -> None:
    world = served(pending_reads_per_client=4)
    client, reads = Client(world), world[1].replica.reads
    for number in range(12):
        client.send(read(number, [0, "count", []], level="sequential"))
        world.run(0.03)
        assert values(client, number) == [0]
    assert (reads.count, reads.size_bytes, client.connection.read_bytes) == (0, 0, 0)


def test_a_full_links_unsent_bytes_are_counted_once() -> None:
    world = served(unsent_bytes_max=1 << 20)
    client = Client(world)
    client.link.is_full, client.link.unsent_bytes = True, 300_000
    for _ in range(5):
        client.connection.send(FrameType.LEADER, 1, "")
        world.step()
    assert client.link.reason == ""


def test_a_client_that_is_refused_with_a_full_link_is_not_counted_any_more() -> None:
    """It stayed among the full ones for ever, and what its link had held counted for all others."""
    world = served(unsent_bytes_max=1 << 20)
    client = Client(world)
    client.link.is_full, client.link.unsent_bytes = True, 300_000
    client.clients.table.refuse(client.connection, Overloaded("full"))
    world.step()
    assert not client.clients.answers._full


def test_a_link_that_has_room_again_holds_nothing() -> None:
    world = served(unsent_bytes_max=1 << 20)
    client = Client(world)
    for _ in range(5):
        client.link.is_full, client.link.unsent_bytes = True, 300_000
        client.connection.send(FrameType.LEADER, 1, "")
        world.step()
        client.link.is_full = False
        client.clients.answers.resume_output(client.connection)
    assert client.link.reason == ""


class FillingLink(Link):
    """Is full after each write, until somebody makes room or closes it."""

    def send(self, data: bytes) -> None:
        super().send(data)
        self.unsent_bytes += len(data)
        self.is_full = True

    def close(self, reason: str = "") -> None:
        super().close(reason)
        self.is_full = False


def test_output_stops_when_a_client_is_disconnected_during_a_reply() -> None:
    world = served(unsent_bytes_max=1 << 20)
    client = Client(world)
    client.send(client.commands([MAP, "set", ["k", BIG]]))
    world.until(lambda: client.answered == 1)
    link = client.connection.link = FillingLink()
    client.send(read(1, *[[MAP, "get", ["k"]]] * 50))
    world.step()
    link.is_full = False
    client.clients.answers.resume_output(client.connection)
    world.step()
    assert "has been blocked the longest" in link.reason
    assert not client.clients.answers.ready


def test_all_clients_together_are_told_a_bounded_part_in_one_turn() -> None:
    world = served()
    clients = [Client(world) for _ in range(14)]
    clients[0].send(clients[0].commands([MAP, "set", ["k", BIG]]))
    world.until(lambda: clients[0].answered == 1)
    for client in clients:
        client.link.writes.clear()
        client.send(read(1, *[[MAP, "get", ["k"]]] * 2, level="sequential"))
    world[1].turn()
    told = sum(len(data) for client in clients for data in client.link.writes)
    assert TURN_BYTES <= told <= TURN_BYTES + 2 * len(BIG) + 1000
    world.until(lambda: all(len(values(client, 1)) == 2 for client in clients))


def test_a_read_that_waited_for_commands_goes_when_they_are_refused() -> None:
    world = served(session_window=4)
    client = Client(world)
    client.send(read(1, [0, "count", []], level="sequential", after=5))
    world.run(0.1)
    assert values(client, 1) == []
    client.send(client.commands(*[[MAP, "size", []]] * 5))
    world.run(0.1)
    assert values(client, 1) == [0]


def test_a_read_that_comes_behind_refused_commands_does_not_wait_for_them() -> None:
    """It was sent before its client learned of the refusal."""
    world = served(session_window=4)
    client = Client(world)
    client.send(client.commands(*[[MAP, "size", []]] * 5))
    client.send(read(1, [0, "count", []], level="sequential", after=5))
    world.run(0.1)
    assert client.heard(FrameType.REFUSED_COMMANDS)
    assert values(client, 1) == [0]


def test_a_refusal_is_forgotten_with_the_session_that_it_was_for() -> None:
    """Or a gap in the next session's commands would be passed over, and they would never come."""
    world = served(session_window=4)
    client = Client(world)
    client.send(client.commands(*[[MAP, "size", []]] * 5))
    client.tell(encode(FrameType.CLOSE_SESSION, client.session_id))
    world.until(lambda: client.heard(FrameType.SESSION_ENDED))
    client.tell(encode(FrameType.OPEN_SESSION, b"another secret!!", 1000_000, "by hand"))
    world.until(lambda: len(client.heard(FrameType.SESSION)) == 2)
    client.session_id, client.sequence = client.heard(FrameType.SESSION)[1][0], 2
    client.send(client.commands([MAP, "size", []]))
    world.step()
    assert "COMMANDS from sequence 3, expected 1" in client.link.reason


def test_thousands_are_told_who_leads_in_several_turns_where_the_processor_is_busy() -> None:
    """Reproduces a turn of 400 ms in the midst of an election: no member was heard meanwhile."""
    world = served()
    clients = [Client(world) for _ in range(200)]
    replica = world[1].replica
    for client in clients:
        client.link.writes.clear()
    times = itertools.count(world.now, 0.6 * TURN_S)
    replica.local.clock, clock = lambda: next(times), replica.local.clock
    replica.client_handshake.leader_changed()
    replica.turn(world.now)
    told = [client for client in clients if client.heard(FrameType.LEADER)]
    assert 0 < len(told) < 200
    assert replica.due_at <= world.now, "the next turn follows at once"
    replica.local.clock = clock
    world.step()
    assert all(len(client.heard(FrameType.LEADER)) == 1 for client in clients)


def test_many_small_frames_for_one_client_do_not_make_a_long_turn() -> None:
    """Reproduces a resumed session with 3,072 answers, an event between each two of them."""
    world = served()
    client = Client(world)
    client.send(client.commands([MAP, "subscribe", ["prefix", ""]]))
    world.until(lambda: client.answered == 1)
    client.link.is_full = True
    client.send(client.commands(*[[MAP, "set", ["k", b""]]] * 1000))
    world.run(1.0)
    client.link.writes.clear()
    client.link.is_full = False
    client.clients.answers.resume_output(client.connection)
    indexes: list[int] = []
    while client.clients.answers.ready:
        client.link.writes.clear()
        world.step()
        frames = FrameReader(1 << 30).feed(b"".join(client.link.writes))
        assert len(frames) <= 300
        events = [decode(kind, body) for kind, _, body in frames if kind == FrameType.EVENTS]
        indexes += [index for (batches,) in events for index, *_ in batches]
    assert indexes == [*range(indexes[0], indexes[0] + 1000)]


def test_a_long_answer_to_an_operator_is_much_work(monkeypatch: pytest.MonkeyPatch) -> None:
    """Reproduces a question of 30 bytes that, asked again and again, cost a cluster its leader."""
    monkeypatch.setattr(admin_requests, "ANSWER_BYTES_PER_WORK", 1)
    client = Client(served())
    client.send((FrameType.ADMIN, 0, encode(FrameType.ADMIN, 1, "status", [])[6:]))
    client.world.step()
    (answer,) = client.heard(FrameType.ADMIN_RESULT)
    assert client.clients.backlog.meter.work > ADMIN_WORK + len(
        encode(FrameType.ADMIN_RESULT, *answer)
    )


def test_reads_beyond_one_turns_limit_are_answered_in_the_next_turns(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(client_output, "RESUMED_MAX", 2)
    world = served()
    clients = [Client(world) for _ in range(5)]
    for client in clients:
        client.send(read(1, [MAP, "size", []]))
    answered = 0
    while answered < 5:
        world.step()
        before, answered = answered, sum(len(values(client, 1)) for client in clients)
        assert answered - before <= 2
        assert answered == 5 or world[1].replica.due_at <= world.now, "nothing else wakes it"
