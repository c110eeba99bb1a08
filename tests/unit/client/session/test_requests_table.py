"""The request table: lookup, event delivery, and each way in which a request ends."""

from types import SimpleNamespace

import pytest

from folkmoot.client.session.effects import StateChange
from folkmoot.client.session.events import Event
from folkmoot.client.session.requests import CLOSED, EXPIRED, Ending, Request, RequestTable
from folkmoot.core.errors import ClosedError, Overloaded, ResourceDeleted, SessionExpired
from folkmoot.core.types import ConnectionState
from tests.support.core.session_parts import commands, pipeline_of

RESOURCE = SimpleNamespace(target="r")


class Row(Request):
    """A request on `RESOURCE` that records the table's calls."""

    def __init__(self, table, key=1, **attributes):
        self.resource, self.key, self.calls = RESOURCE, key, []
        vars(self).update(attributes)
        table.add(self)

    def undo(self):
        self.calls.append("undo")

    def on_event(self, index, kind, payload):
        self.calls.append(payload)

    def receive(self, event):
        self.calls.append(event.payload)

    def on_end(self, ending):
        self.calls.append(ending.cause)

    def on_interrupted(self):
        self.calls.append("interrupted")

    def on_new_session(self):
        self.calls.append("new session")

    def on_closing(self):
        self.calls.append("closing")


@pytest.fixture
def table():
    return RequestTable(pipeline_of())


def call(sequence=1, index=0, error=None):
    (command,) = commands("a")
    command.sequence, command.index, command.error = sequence, index, error
    return command


def change(table, *states):
    for state in states:
        table.state_changed(StateChange(ConnectionState(state), "cause", 7, 0))


@pytest.mark.parametrize(
    ("ending", "reason", "error"),
    [
        (Ending(EXPIRED, 9, "revoked"), "revoked", SessionExpired),
        (Ending(EXPIRED, 0, "local deadline"), EXPIRED, SessionExpired),
        (Ending(CLOSED, 9, "shutdown"), CLOSED, ClosedError),
        (Ending("deleted", 9), "deleted", ResourceDeleted),
    ],
)
def test_an_ending_has_a_reason_and_an_error(ending, reason, error):
    assert (ending.reason, type(ending.error("r"))) == (reason, error)


def test_a_plain_request_is_no_grant_and_must_define_its_undo():
    assert not Request().is_relied_on
    with pytest.raises(NotImplementedError):
        Request().undo()


def test_additions_and_an_orderly_close_are_announced(table):
    added = []
    table.on_add = added.append
    row = Row(table)
    table.closing()
    assert (added, row.calls) == ([row], ["closing"])


def test_events_reach_requests_with_their_key_and_those_that_receive_all(table):
    first, second, everything = (
        Row(table),
        Row(table, 2),
        Row(table, "all", receives_all_events=True),
    )
    payloads = [[1, "a"], [2], [], ["all"], None, 1]
    for payload in payloads:
        table.publish(RESOURCE, Event(9, "kind", payload))
    assert (first.calls, second.calls, everything.calls) == ([[1, "a"]], [[2]], payloads)


def test_removal_is_idempotent_and_leaves_nothing_behind(table):
    rows = [Row(table, key, receives_all_events=True, reopens=True) for key in (1, 1, 2)]
    change(table, EXPIRED)
    while rows:
        row = rows.pop()
        table.remove(row)
        table.remove(row)
        assert table.all() == rows
    assert table._rows == table._receivers == table._interrupted == {}


@pytest.mark.parametrize(
    ("command", "calls"),
    [(None, []), (call(sequence=0), []), (call(error=Overloaded("full")), []), (call(), ["undo"])],
    ids=["no command", "withdrawn", "refused", "sent"],
)
def test_a_cancelled_request_is_undone_once_if_it_may_exist(table, command, calls):
    row = Row(table, call=command)
    table.cancel(row)
    table.cancel(row)
    assert (row.calls, table.all()) == (calls, [])


def test_the_last_request_with_a_key_undoes_the_shared_registration(table):
    first, last = Row(table, call=call()), Row(table)
    table.cancel(first)
    table.cancel(last)
    assert (first.calls, last.calls) == ([], ["undo"])


def test_a_refused_repetition_does_not_hide_an_earlier_registration(table):
    row, refused = Row(table, call=call()), call(error=Overloaded("full"))
    table.resent(row, refused)
    table.cancel(row)
    assert (row.call, row.calls) == (refused, ["undo"])


@pytest.mark.parametrize(
    ("index", "needs_undo", "undos"),
    [(0, False, 1), (1, False, 0), (9, False, 0), (10, False, 1), (9, True, 1)],
)
def test_a_deletion_undoes_requests_that_may_have_been_applied_later(
    table, index, needs_undo, undos
):
    row = Row(table, call=call(index=index), needs_undo=needs_undo)
    table.resource_ended(RESOURCE, Ending("deleted", 9))
    assert (row.calls, table.all()) == (["undo"] * undos + ["deleted"], [])


@pytest.mark.parametrize(("state", "reopens"), [(EXPIRED, False), (CLOSED, False), (CLOSED, True)])
def test_a_request_ends_with_its_session_without_an_undo(table, state, reopens):
    row = Row(table, call=call(), reopens=reopens)
    change(table, "suspended", state)
    assert (row.calls, table.all()) == ([state], [])


def test_a_request_that_reopens_starts_unregistered_in_the_next_session(table):
    row = Row(table, call=call(), needs_undo=True, reopens=True)
    change(table, EXPIRED, "connected", "connected")
    table.cancel(row)
    assert row.calls == ["interrupted", "new session"]


def test_a_queued_request_belongs_to_the_next_session():
    pipeline = pipeline_of()
    table = RequestTable(pipeline)
    row = Row(table, call=call(sequence=0))
    pipeline.issue(row.call)
    change(table, EXPIRED)
    table.cancel(row)
    assert row.calls == ["undo"]


def test_a_new_key_keeps_an_interruption_and_revives_nothing(table):
    row, ended = Row(table, reopens=True), Row(table)
    change(table, EXPIRED)
    table.rekey(row, 2)
    table.rekey(ended, 2)
    change(table, "connected")
    assert table.all() == table.with_key(RESOURCE, 2) == [row]
    assert row.calls == ["interrupted", "new session"]
