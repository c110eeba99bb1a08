"""A borrower sends the frames that the event loop would, and leaves the same state."""

import pytest

from folkmoot.core.protocol.client_frames import FrameType, encode
from folkmoot.core.protocol.codec_record import CODEC_KEY, CodecClaim
from folkmoot.core.session.loan import LentCommand, LentRead, SessionLoan
from folkmoot.core.session.pipeline import Command
from folkmoot.core.session.queries import Query
from folkmoot.core.types import Consistency
from tests.core.client_driver import Driver, decode_sent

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
    request = LentRead(loan, loan.start, theirs, body, consistency, 0)
    assert decode_sent(request.frame) == loop.sent
    assert request.accept(encode(FrameType.READ_RESULTS, *reply))
    commit(loan, request)
    assert (request.value, request.index) == (3, INDEX)
    assert state(lent, theirs) == state(loop, ours)
