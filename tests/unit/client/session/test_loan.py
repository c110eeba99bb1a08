"""A borrower sends the frames that the event loop would, and leaves the same state."""

import pytest

from folkmoot.client.session.codec_state import CodecState
from folkmoot.client.session.loan import (
    CLOSES_MAX,
    OPERATION_BYTES_MAX,
    LentCommand,
    LentRead,
    LentRequest,
    NeedsLoop,
    SessionLoan,
    is_idle,
)
from folkmoot.client.session.loan_grants import LentClaim
from folkmoot.client.session.loan_transactions import LentTransaction
from folkmoot.client.session.pipeline import Command
from folkmoot.client.session.queries import AdminRequest, Query
from folkmoot.core.protocol.client_frames import PARTS_MIN, FrameType, encode
from folkmoot.core.protocol.codec import pack
from folkmoot.core.protocol.codec_record import CODEC_KEY, CodecClaim
from folkmoot.core.protocol.frame import encode_frame
from folkmoot.core.types import Consistency
from tests.support.core.client_driver import Driver, decode_sent

INDEX = 40
CLAIM = CodecClaim("json")
CASES = {  # the target's type, whether it is open, the codec claim, and the answer
    "by ID": ("counter", True, None, 3),
    "by name": ("counter", False, None, [9, 3, None]),
    "with a note": ("counter", False, None, [9, 3, "another configuration"]),
    "no record": ("map", False, None, [9, 3, None, ""]),
    "another's record": ("map", False, None, [9, 3, None, "json"]),
    "first claim": ("map", False, CLAIM, [9, 3, None, "json"]),
    "unrecorded claim": ("map", False, CLAIM, [9, 3, None, ""]),
    "claim when open": ("map", True, CLAIM, [9, 3, None, "json"]),
    "unsupported claim": ("counter", True, CLAIM, 3),
}


class Handle:
    pass


def prepare(kind, is_open, dropped):
    client = Driver().ready(limits={CODEC_KEY: 1})
    targets = client.core.targets
    for number in range(dropped):
        unused = targets.new(f"unused {number}", "lock", 1, {})
        handle = targets.share(unused, Handle())
        client.results(client.do(unused).sequence, 20, [100 + number, None, None])
        del handle
    target = targets.make("n", kind, 1, {})
    if is_open:
        client.results(client.do(target).sequence, 30, [9, None, None])
    client.sent.clear()
    return client, target


def release_dropped(client):
    for target in client.core.targets.take_dropped():
        client.core.traffic.release(target)
    client.turn()


def state(client, target):
    core, codec = client.core, target.codec
    return (
        (target.id, target.known, target.is_refused, core.targets.of(9) is target),
        (codec.followed, codec.record, codec.index, codec.hint, codec.is_settled),
        (core.pipeline.issued, core.pipeline.low_water, core.reads.last_request_id),
        (core.traffic.seen_index, core.traffic.asked_by_application),
    )


def commit(loan, request):
    assert not any(change() is False for change in request.changes)
    loan.end(request.progress)


@pytest.mark.heavy
@pytest.mark.parametrize("ending", ["committed", "adopted"])
@pytest.mark.parametrize("dropped", [0, 2])
@pytest.mark.parametrize("case", CASES)
def test_a_lent_command(case, dropped, ending):
    kind, is_open, claim, answer = CASES[case]
    values = [answer, *[None] * dropped]
    (loop, ours), (lent, theirs) = prepare(kind, is_open, dropped), prepare(kind, is_open, dropped)
    expected, command = Command(ours, "set", (1,)), Command(theirs, "set", (1,))
    expected.claim = command.claim = claim
    loop.core.issue(expected)
    release_dropped(loop)
    loop.results(expected.sequence, INDEX, *values)

    loan = SessionLoan(lent.core)
    request = LentCommand(loan, loan.start, command)
    assert decode_sent(request.frame) == loop.sent
    if ending == "committed":
        assert request.accept(encode(FrameType.RESULTS, request.sequence, INDEX, values, None))
        commit(loan, request)
    else:
        loan.end(loan.start)
        request.adopt(command, lent.now)
        lent.results(request.sequence, INDEX, *values)
    release_dropped(lent)
    found = request if ending == "committed" else command
    assert (found.value, found.index, found.note) == (3, INDEX - dropped, expected.note)
    assert state(lent, theirs) == state(loop, ours)
    assert lent.sent == [], "nothing is closed twice"


@pytest.mark.parametrize(
    ("values", "errors"),
    [
        ([3], None),
        ([3, [100]], None),
        ([None, None], [[0, "bad_command", "no", None]]),
    ],
    ids=["partial", "stays open", "error"],
)
def test_any_other_reply_is_left_to_the_event_loop(values, errors):
    client, target = prepare("counter", True, 1)
    loan = SessionLoan(client.core)
    request = LentCommand(loan, loan.start, Command(target, "add", ()))
    assert not request.accept(encode(FrameType.RESULTS, request.sequence, INDEX, values, errors))


@pytest.mark.parametrize("consistency", Consistency)
@pytest.mark.parametrize(
    ("kind", "is_open", "answer"),
    [("counter", False, 3), ("map", True, 3), ("map", False, [3, ""]), ("map", False, [3, "json"])],
)
def test_a_lent_read(kind, is_open, answer, consistency):
    (loop, ours), (lent, theirs) = prepare(kind, is_open, 0), prepare(kind, is_open, 0)
    loop.read(ours, consistency)
    loop.turn()
    reply = (loop.core.reads.last_request_id, INDEX, [answer], None)
    loop.receive(FrameType.READ_RESULTS, *reply)

    loan, body = SessionLoan(lent.core), Query(theirs, "get", (), consistency).body
    request = LentRead(loan, loan.start, theirs, {}, body, consistency, 0)
    assert decode_sent(request.frame) == loop.sent
    assert request.accept(encode(FrameType.READ_RESULTS, *reply))
    commit(loan, request)
    assert (request.value, request.index) == (3, INDEX)
    assert state(lent, theirs) == state(loop, ours)


def lend_command(client, target, *args):
    loan = SessionLoan(client.core)
    return LentCommand(loan, loan.start, Command(target, "a", args))


def lend_read(client, target, body=b""):
    loan = SessionLoan(client.core)
    return LentRead(loan, loan.start, target, {}, body, Consistency.LINEARIZABLE, 0)


def results(request, *values):
    return encode(FrameType.RESULTS, request.sequence, INDEX, list(values), None)


ACTIVITIES = {
    "command": lambda client: client.do(client.target()),
    "read": lambda client: client.read(client.target(), Consistency.LINEARIZABLE),
    "admin request": lambda client: client.core.ask(AdminRequest("status", ())),
    "doubt": lambda client: client.core.connector.failure_detector.ask(client.now),
    "suspension": lambda client: client.core.suspend("no heartbeat"),
}


@pytest.mark.parametrize("activity", ACTIVITIES)
def test_a_session_is_idle_only_without_activity(activity):
    client = Driver().ready()
    assert is_idle(client.core)
    ACTIVITIES[activity](client)
    assert not is_idle(client.core)


def test_a_loan_lasts_until_the_session_has_work():
    core = Driver().ready().core
    assert SessionLoan(core).until == core.heartbeats.due_at


def test_a_lent_request_must_define_both_endings():
    with pytest.raises(NotImplementedError):
        LentRequest().accept(b"")
    with pytest.raises(NotImplementedError):
        LentRequest().adopt(None, 0.0)


@pytest.mark.parametrize(
    ("frame_bytes", "command_bytes", "read_bytes"),
    [(4096, 3840, 3840), (1 << 20, OPERATION_BYTES_MAX, PARTS_MIN + 2)],
)
def test_a_large_operation_needs_the_event_loop(frame_bytes, command_bytes, read_bytes):
    client = Driver().ready(limits={"frame_bytes_max": frame_bytes})
    target = client.opened()
    for lend, payload_bytes in (lend_command, command_bytes - 8), (lend_read, read_bytes - 2):
        lend(client, target, bytes(payload_bytes))
        with pytest.raises(NeedsLoop):
            lend(client, target, bytes(payload_bytes + 1))


def test_a_command_of_many_parts_needs_the_event_loop():
    client, target = prepare("counter", True, 0)
    lend_command(client, target, [[]] * (PARTS_MIN - 1))
    with pytest.raises(NeedsLoop):
        lend_command(client, target, [[]] * PARTS_MIN)


@pytest.mark.parametrize(
    ("limits", "closes"),
    [({}, CLOSES_MAX), ({"session_window": 3}, 2), ({"frame_operations_max": 3}, 2)],
)
def test_closes_leave_space_for_the_command(limits, closes):
    assert SessionLoan(Driver().ready(limits=limits).core).closes_max == closes


def test_each_operation_continues_from_the_previous_progress():
    client, target = prepare("counter", True, CLOSES_MAX + 1)
    loan, command = SessionLoan(client.core), Command(target, "add", ())
    progress, sequence, size_bytes = loan.start, loan.sequence, 0
    for number, closes in enumerate([CLOSES_MAX, 1, 0], 1):
        write = LentCommand(loan, progress, command)
        assert (write.sequence, len(write.closed)) == (sequence + 1, closes)
        reply = results(write, 3, *[None] * closes)
        assert write.accept(reply)
        sequence, size_bytes = sequence + 1 + closes, size_bytes + len(reply)
        read = LentRead(loan, write.progress, target, {}, command.body, Consistency.SEQUENTIAL, 0)
        assert decode_sent(read.frame)[0][1][2:4] == (INDEX, sequence)
        assert read.accept(encode(FrameType.READ_RESULTS, number, INDEX, [3], None))
        progress = read.progress
    assert progress == (CLOSES_MAX + 4, 3, INDEX, size_bytes, CLOSES_MAX + 1, CLOSES_MAX + 1)


def test_one_resource_that_stays_open_needs_the_event_loop():
    request = lend_command(*prepare("counter", True, 2))
    assert not request.accept(results(request, 3, None, [101]))


@pytest.mark.parametrize(
    "answer", [3, [9, 3], [9, 3, None, "", ""], ["9", 3, None], [0, 3, None], [9, 3, None, 7]]
)
def test_a_malformed_opening_is_left_to_the_event_loop(answer):
    request = lend_command(*prepare("map", False, 0))
    assert not request.accept(results(request, answer))
    assert request.accept(results(request, [1, "value", None]))


@pytest.mark.parametrize(
    "change",
    [
        lambda one: one.leave(),
        lambda one: one.learn(8),
        lambda one: one.codec.succeed(CodecState()),
    ],
    ids=["left", "recreated", "has predecessors"],
)
def test_an_unusual_opening_is_left_to_the_event_loop(change):
    client, target = prepare("map", False, 0)
    request = lend_command(client, target)
    change(target)
    assert not request.accept(results(request, [9, 3, None, "json"]))


@pytest.mark.parametrize(
    "reply",
    [
        b"",
        encode_frame(FrameType.READ_RESULTS, b"\xc1"),
        encode(FrameType.RESULTS, 1, INDEX, [[3, ""]], None),
        encode(FrameType.READ_RESULTS, 2, INDEX, [[3, ""]], None),
        encode(FrameType.READ_RESULTS, 1, INDEX, ["ab"], None),
        encode(FrameType.READ_RESULTS, 1, INDEX, [[3, 7]], None),
    ],
    ids=["empty", "undecodable", "other type", "other request", "no pair", "no record"],
)
def test_an_unexpected_read_reply_is_left_to_the_event_loop(reply):
    assert not lend_read(*prepare("map", False, 0)).accept(reply)


def test_an_adopted_read_precedes_what_was_queued_meanwhile():
    client, target = prepare("counter", True, 0)
    query = Query(target, "get", (), Consistency.SEQUENTIAL)
    request = lend_read(client, target, query.body)
    client.read(target, Consistency.LINEARIZABLE)
    client.issue(target)
    request.adopt(query, client.now)
    assert client.core.connector.failure_detector.due_at < client.now + 1
    client.receive(FrameType.READ_RESULTS, 1, INDEX, [3], None)
    assert client.answers[-1] is query
    assert [kind for kind, _ in client.sent] == [FrameType.COMMANDS, FrameType.READ]


def test_an_adopted_command_acknowledges_events_and_awaits_an_answer():
    client, target = prepare("counter", True, 0)
    client.core.heartbeats.received_events(1 << 20, 0)
    lend_command(client, target).adopt(Command(target, "a", ()), client.now)
    assert client.core.heartbeats.due_at > client.now
    assert client.core.connector.failure_detector.due_at < client.now + 1


@pytest.mark.parametrize(("result_bytes", "due_at"), [(10, 101.5), (1 << 30, float("-inf"))])
def test_lent_commands_postpone_the_keep_alive_unless_their_results_are_large(result_bytes, due_at):
    core = Driver().ready().core
    core.heartbeats.received_events(1 << 20, 0)
    core.heartbeats.alive_at = 100.5
    SessionLoan(core).end((1, 0, INDEX, result_bytes, 0, 0))
    assert core.due_at <= core.heartbeats.due_at == due_at


def test_a_command_by_id_reports_its_resource():
    assert lend_command(*prepare("counter", True, 0)).resource_id == 9


def lent_transaction(client, *commands):
    loan = SessionLoan(client.core)
    return loan, LentTransaction(loan, loan.start, commands)


def test_a_lent_transaction_gives_each_command_its_result_and_index():
    client, target = prepare("counter", True, 0)
    loan, request = lent_transaction(client, *(Command(target, "add", (n,)) for n in (1, 2)))
    ((_, (_, first, _, _, operations)),) = decode_sent(request.frame)
    assert operations == [[0, "together", [2]], [9, "add", [1]], [9, "add", [2]]]
    assert request.accept(encode(FrameType.RESULTS, first, INDEX, [None, 1, 3], None))
    assert [(one.value, one.index) for one in request.members] == [(1, INDEX - 1), (3, INDEX)]
    commit(loan, request)
    assert client.do(target).sequence == first + 3


@pytest.mark.parametrize(
    ("values", "errors"),
    [([None, None], [[1, "condition_failed", "no", None]]), ([None, 3], None)],
    ids=["rejected", "no resource ID"],
)
def test_any_other_reply_to_a_transaction_is_left_to_the_event_loop(values, errors):
    client, target = prepare("counter", False, 0)
    _, request = lent_transaction(client, Command(target, "add", (1,)))
    ((_, (_, first, *_)),) = decode_sent(request.frame)
    assert not request.accept(encode(FrameType.RESULTS, first, INDEX, values, errors))


def test_a_transaction_that_is_too_long_for_a_loan_needs_the_event_loop():
    client, target = prepare("counter", True, 0)
    loan = SessionLoan(client.core)
    loan.operations_max = 3
    commands = [Command(target, "add", (1,)) for _ in range(3)]
    LentTransaction(loan, loan.start, commands[:2])
    with pytest.raises(NeedsLoop):
        LentTransaction(loan, loan.start, commands)


def test_a_transaction_with_new_arguments_needs_the_event_loop():
    client, target = prepare("counter", True, 0)
    command = Command(target, "add", (1,))
    command.arguments = {"high": 3}
    with pytest.raises(NeedsLoop):
        lent_transaction(client, command)


def test_a_grant_that_a_borrower_accepts_advances_the_chain_of_events():
    client, target = prepare("lock", is_open=True, dropped=0)
    loan = SessionLoan(client.core)
    request = LentClaim(loan, loan.start, Command(target, "acquire", (1,)))
    assert request.accept(encode(FrameType.RESULTS, request.sequence, INDEX, [0], None))
    frame = encode(FrameType.EVENTS, [[INDEX + 1, 0, [pack([9, "grant", [1, 77, None]])]]])
    assert request.accept_grant(frame, key=2) is None
    assert request.accept_grant(frame, key=1) == (INDEX + 1, [1, 77, None])
    commit(loan, request)
    assert (client.core.traffic.events.last, client.core.traffic.seen_index) == (INDEX + 1,) * 2
