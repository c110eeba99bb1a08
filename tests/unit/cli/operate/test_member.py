"""What `folkmoot member` makes of a change that does not go straight to its end."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any
from unittest import mock

import anyio
import pytest

from folkmoot.cli.common import members
from folkmoot.cli.common.options import Options
from folkmoot.cli.operate import member
from folkmoot.core.errors import (
    BadCommand,
    ConditionFailed,
    ConnectionLost,
    NoLeader,
    OtherCluster,
    OutcomeUnknown,
)
from folkmoot.server.reports.members import ClusterView, merge
from tests.support.cli.runner import cli


def view(index: int, commit_index: int, *, voter: bool, news: str = "") -> ClusterView:
    """What the leader, member 1, says of the members: among them is 2."""
    rows = [
        {"node_id": n, "client_address": f"m{n}:1", "peer_address": f"m{n}:2", "match_index": 0}
        | {"state": "probe"}
        for n in (1, 2)
    ]
    rows[0]["voter"], rows[1]["voter"] = True, voter
    configuration = {
        "index": index,
        "joint": False,
        "committed": True,
        "waiting_for": {},
        "news": [(0, 2, news)] if news else [],
    }
    status: dict[str, Any] = {
        "node_id": 1,
        "role": "leader",
        "leader": 1,
        "term": 3,
        "commit_index": commit_index,
        "applied_index": commit_index,
        "connections": 1,
        "last_index": commit_index,
        "members": rows,
        "configuration": configuration,
    }
    return merge(rows, [("m1:1", status)])


def demote(
    monkeypatch: pytest.MonkeyPatch,
    views: Sequence[ClusterView | Exception],
    entries: list[int | Exception],
    timeout_s: float = 10.0,
) -> list[Any]:
    """Demote member 2 while the cluster says all that; return what was asked."""
    asked: list[Any] = []
    coming = iter(views)

    async def look(options: Options) -> ClusterView:
        found = next(coming)
        if isinstance(found, Exception):
            raise found
        return found

    async def ask(address: str, *question: Any, **options: object) -> int:
        asked.append(question)
        entry = entries.pop(0)
        if isinstance(entry, Exception):
            raise entry
        return entry

    monkeypatch.setattr(member, "_look", look)
    monkeypatch.setattr(members, "ask", ask)
    monkeypatch.setattr(member, "POLL_S", 0)
    change = member.Change("demote_member", 2, (False,), lambda row: not (row and row["voter"]))
    options = Options()
    options.timeout = timeout_s
    anyio.run(member._change, options, change)
    return asked


def test_a_change_that_was_lost_with_its_leader_is_asked_for_again(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """Reproduces `member demote` that waited for ever."""
    views = [
        view(5, 40, voter=True),
        view(5, 40, voter=True),  # not known yet
        view(5, 60, voter=True),  # another leader has written something else there
        view(62, 63, voter=False),
    ]
    assert demote(monkeypatch, views, [41, 61]) == [("demote_member", 2, 5, False)] * 2
    assert "the leader changed" in capsys.readouterr().err


def test_a_member_change_is_retried_unless_the_roles_changed_meanwhile(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Reproduces a change that was refused because a server had just started."""
    refusal = ConditionFailed("entry 6 has changed the members, after entry 5")
    views = [view(5, 40, voter=True), view(6, 41, voter=True), view(42, 43, voter=False)]
    asked = demote(monkeypatch, views, [refusal, 42])
    assert [question[2] for question in asked] == [5, 6]
    others = [view(5, 40, voter=True), view(6, 41, voter=False)]
    with pytest.raises(ConditionFailed):
        demote(monkeypatch, others, [refusal, 42])


def test_a_change_that_another_operator_undoes_is_over(monkeypatch: pytest.MonkeyPatch) -> None:
    views = [view(5, 40, voter=True), view(70, 71, voter=True)]
    with pytest.raises(OutcomeUnknown, match="member 2 was changed concurrently by another client"):
        demote(monkeypatch, views, [41])


@pytest.mark.parametrize("error", [NoLeader("none leads"), ConnectionLost("no server answers")])
def test_a_change_that_has_begun_is_never_said_not_to_be_applied(
    monkeypatch: pytest.MonkeyPatch, error: Exception
) -> None:
    """Reproduces "nothing was applied: it is safe to try again" where the majority was lost in the
    middle of a change, which the next leader then completes.
    """
    with pytest.raises(OutcomeUnknown, match=f"may still take effect: {error}"):
        demote(monkeypatch, [view(5, 40, voter=True), error], [41], timeout_s=0)


def test_a_change_whose_answer_was_lost_is_found_to_be_done(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """It was asked for again, and refused: "member 2 does not vote"."""
    views = [view(5, 40, voter=True), view(42, 43, voter=False), view(42, 43, voter=False)]
    answers: list[int | Exception] = [ConnectionLost("no answer"), BadCommand("it does not vote")]
    assert len(demote(monkeypatch, views, answers)) == 1


@pytest.mark.parametrize(
    ("first", "expected"),
    [(ConnectionLost("no answer"), OutcomeUnknown), (NoLeader("none leads"), BadCommand)],
)
def test_a_refusal_says_nothing_of_an_earlier_request_without_an_answer(
    monkeypatch: pytest.MonkeyPatch, first: Exception, expected: type[Exception]
) -> None:
    with pytest.raises(expected, match="refused"):
        demote(monkeypatch, [view(5, 40, voter=True)] * 2, [first, BadCommand("refused")])


@pytest.mark.parametrize("has_formed", [False, True])
def test_only_a_cluster_that_has_formed_is_sent_to_recover(monkeypatch, has_formed):
    status = view(5, 5, voter=True).best
    rows = [row | {"voter": has_formed} for row in status["members"]]
    alone = merge(rows, [("m1:1", status | {"role": "follower", "leader": 0, "members": rows})])
    with pytest.raises(NoLeader) as caught:
        demote(monkeypatch, [alone] * 2, [])
    assert ("folkmoot recover" in str(caught.value)) == has_formed
    assert ("has not formed" in str(caught.value)) != has_formed


@pytest.mark.parametrize("storage", [{"key": "a"}, {"key": None}, {}])
def test_member_add_names_the_keyring_beside_an_unchanged_command(monkeypatch, storage):
    """Scripts run the printed command, and may set the keyring in the environment."""
    status = view(5, 5, voter=True).best | {"storage": storage}
    found = merge(status["members"], [("m1:1", status)])
    monkeypatch.setattr(member, "_look", mock.AsyncMock(return_value=found))
    monkeypatch.setattr(member, "_until", mock.AsyncMock(return_value=found))
    monkeypatch.setattr(member, "_show", lambda *_: 0)
    command, *others = cli("member add m3:2,m3:1").err.splitlines()
    assert command.endswith(" server --data-dir DIR --address m3:2,m3:1 --join m1:1")
    assert ("FOLKMOOT_STORAGE_KEYRING" in "".join(others)) == bool(storage.get("key"))


def test_addresses_of_two_clusters_are_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    """Reproduces a backup that was overwritten with that of an empty cluster: the one with the
    higher term was believed.
    """

    async def ask(address: str, *question: Any, **options: object) -> Any:
        return {**view(5, 40, voter=True).best, "cluster_id": f"cluster of {address}"}

    monkeypatch.setattr(members, "ask", ask)
    with pytest.raises(OtherCluster, match="lead to two clusters, m1:1 to cluster of m1:1 and m9"):
        anyio.run(lambda: members.look(["m1:1", "m9:1"], timeout_s=1))


def test_the_members_are_those_of_the_newest_answer(monkeypatch: pytest.MonkeyPatch) -> None:
    """Found by `make faults`: a `member remove` that had worked said that nothing was applied.

    The members came from the follower asked first, the state of the change from the leader.
    """
    answers = {
        "m2:1": {**view(5, 40, voter=True).best, "node_id": 2, "role": "follower"},
        "m1:1": view(42, 43, voter=False).best,
    }

    async def ask(address: str, *question: Any, **options: object) -> Any:
        return {**answers[address], "cluster_id": "ours"}

    monkeypatch.setattr(members, "ask", ask)
    found = anyio.run(lambda: members.look(["m2:1"], timeout_s=1))
    assert (found.best["configuration"]["index"], found.member(2).voter) == (42, False)
