"""Random programs find nothing, repeat themselves, and notice bugs that are planted."""

from __future__ import annotations

from typing import Any

import attrs
import pytest

from folkmoot import Barrier, OperationTimeout, RateLimiter, SortedMap, Topic
from folkmoot.client.session.outcomes import OutcomeTracker
from folkmoot.client.session.resources import Targets
from folkmoot.primitives.coordination._ephemeral_entry import _Member
from folkmoot.primitives.grants.claim import Claim, _CleanupLimit
from folkmoot.primitives.grants.lease_claim import LeaseClaim
from folkmoot.primitives.grants.transaction_release import TransactionRelease
from folkmoot.primitives.locking._permit_request import PermitRequest
from folkmoot.primitives.maps.map_replay import ReplayWatch
from folkmoot.primitives.messaging.queue import Task
from folkmoot.primitives.watching.subscription import Subscription
from folkmoot.primitives.watching.watch import Watch
from tests.search.programs.__main__ import main
from tests.search.programs.plan import BUSY
from tests.search.programs.run import Wrong, run
from tests.search.programs.steps import USES


@pytest.mark.parametrize("step", USES)
def test_each_step_succeeds_and_holds_under_mishaps(step: str) -> None:
    """Without deletions, which excuse most audits."""
    plan = attrs.evolve(BUSY, steps=(step,), mishaps=("cancel", "cancel scope", "pause", "close"))
    assert run(1, plan).counts[f"succeeded: {step}"]


def test_a_seed_repeats_its_story() -> None:
    plan = attrs.evolve(BUSY, steps=("queue", "lock"), mishaps=("cancel", "pause", "delete"))
    assert run(1, plan).simulation.story == run(1, plan).simulation.story


def test_the_command_line_prints_a_table(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["--seeds", "2", "--first", "7"]) == 0
    assert "| seeds | 2, from 7 (next: `--first 9`) |" in capsys.readouterr().out


def _nothing(*_: object) -> None:
    pass


async def _answer(*_: object, **options: object) -> int:
    return 1


async def _subscribe_late(self: Any, replay: Any) -> Any:
    """Leave a gap between the end of the history and the live events."""
    page = await replay.read(self._resource)
    self._refill([])
    self._refill(self._live_after(await self._resume() or await self._request.subscribe()))
    return page


async def _time_out(*_: object, **options: object) -> None:
    raise OperationTimeout("at once")


@pytest.mark.parametrize(
    ("owner", "name", "planted", "step", "mishap", "noticed"),
    [
        (Claim, "undo", _nothing, "lock", "cancel", "hang|left"),
        (Claim, "_stop_block", _nothing, "lock", "partition", "too many hold"),
        (_CleanupLimit, "run_out", _nothing, "hung_block", "cancel", "hung block has kept"),
        (Claim, "_unregister", _nothing, "semaphore", "cancel scope", "left over"),
        (Targets, "leave_all_but", _nothing, "barrier", "hand over", "ResourceDeleted"),
        (
            Watch,
            "cut",
            lambda self, **_: self._buffer.clear(),
            "write_map",
            "slow",
            "not fit|behind",
        ),
        (ReplayWatch, "_read_page", _subscribe_late, "write_history", "slow", "not fit|behind"),
        (Subscription, "cut", _nothing, "publish", "partition", "subscriber"),
        (_Member, "on_new_session", _nothing, "register", "pause", "not listed"),
        (Task, "put_back", Task.release, "queue", "cancel", "jobs were lost"),
        (SortedMap, "delete", _answer, "read_own_writes", "cancel", "was read as"),
        (Topic, "publish", _answer, "publish", "cancel", "messages were lost"),
        (RateLimiter, "acquire", _answer, "rate_limiter", "cancel", "passed at once"),
        (PermitRequest, "leave", _nothing, "rate_limiter", "cancel", "permits were used"),
        (TransactionRelease, "may_be_applied", False, "long_lease", "lose replies", "as held"),
        (OutcomeTracker, "report", _nothing, "long_lease", "lose replies", '"no"'),
        (LeaseClaim, "_withdraw_request", _nothing, "long_lease", "cancel", "is left with"),
        (Barrier, "wait", _time_out, "barrier", "cancel", "a timeout is -"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_a_planted_bug_is_noticed(
    monkeypatch: pytest.MonkeyPatch,
    owner: type,
    name: str,
    planted: Any,
    step: str,
    mishap: str,
    noticed: str,
) -> None:
    monkeypatch.setattr(owner, name, planted)
    rounds = 6 if mishap in ("partition", "lose replies") else BUSY.rounds  # few outlast a session
    plan = attrs.evolve(BUSY, steps=(step,), mishaps=(mishap,), rounds=rounds)
    with pytest.raises(Wrong, match=noticed):
        [run(seed, plan) for seed in range(2, 22)]
