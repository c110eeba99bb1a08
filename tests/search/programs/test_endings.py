"""The programs of both APIs notice bugs that are planted in close and hand-over."""

import sys
from functools import partial

import anyio
import attrs
import pytest

from folkmoot.primitives.grants.drain import CLOSE, HAND_OVER, drain
from tests.search.programs import blocking, blocking_endings, forms
from tests.search.programs.plan import BUSY, NESTED
from tests.search.programs.run import Wrong, run
from tests.search.programs.steps import USES, Use


def nothing(*_, **_options):
    pass


def ignoring_leases(policy):
    return attrs.evolve(
        policy, awaits=lambda claim, guard: claim.scope is None and policy.awaits(claim, guard)
    )


async def drain_slowly(*args):
    await drain(*args)
    await anyio.sleep_forever()


EARLY = "did not wait|final write|the rival got"
BUGS = {
    "close ignores leases": ("api.closing.CLOSE", ignoring_leases(CLOSE)),
    "hand-over ignores leases": ("api.hand_over.HAND_OVER", ignoring_leases(HAND_OVER)),
    "close uses all its time": ("api.closing.drain", drain_slowly),
    "mutexes are bare": ("sync.grants.holder.Holder.enter_mutex", nothing),
    "nothing is offered": ("api.hand_over.HandOver._stopped", lambda _: []),
}


def plant(monkeypatch, bug):
    name, planted = BUGS[bug]
    monkeypatch.setattr(f"folkmoot.{name}", planted)


@pytest.mark.parametrize(
    ("bug", "mishap", "noticed"),
    [
        ("close ignores leases", "close", EARLY),
        ("hand-over ignores leases", "hand over", EARLY),
        ("close uses all its time", "close", "took 10"),
    ],
)
def test_async_programs_notice(monkeypatch, bug, mishap, noticed):
    plant(monkeypatch, bug)
    plan = attrs.evolve(BUSY, steps=(NESTED,), mishaps=(mishap,))
    with pytest.raises(Wrong, match=noticed):
        [run(seed, plan) for seed in range(60)]


@pytest.mark.parametrize("form", [forms.lease, forms.campaign])
def test_a_section_ends_when_a_nested_form_stops_waiting(monkeypatch, form):
    """These forms then wait for the cluster to leave their block, which a partition can prolong."""

    async def step(turn):
        rival = turn.world.operator.cluster
        async with rival.lock("lock2"), rival.election("election2").lead():
            with anyio.move_on_after(0.5):
                await forms.block(turn, "1", partial(form, turn, "2", turn.work))
        turn.demand(turn.nest[0].is_unwinding, "the section still counts as running")

    monkeypatch.setitem(USES, NESTED, Use(step))
    plan = attrs.evolve(BUSY, steps=(NESTED,), processes=1, tasks=1, rounds=1)
    assert run(1, plan).counts["succeeded: step"]


@pytest.fixture(scope="module")
def rival():
    with blocking.serving() as found:
        yield found


@pytest.mark.skipif(sys.platform == "win32", reason="no shared://")
@pytest.mark.parametrize(
    ("bug", "form", "ending", "noticed"),
    [
        ("close ignores leases", "lease", "close", EARLY),
        ("hand-over ignores leases", "leased", "hand_over", EARLY),
        ("mutexes are bare", "acquired_mutex", "close", EARLY),
        ("nothing is offered", "block", "hand_over", "the heir got"),
    ],
)
def test_blocking_programs_notice(rival, monkeypatch, bug, form, ending, noticed):
    plant(monkeypatch, bug)
    end = blocking_endings.Plan(forms=(form,), ending=ending)
    plan = blocking.Plan(steps=(), faults=(), length=0, ending=end)
    with pytest.raises(Wrong, match=noticed):
        [blocking.run(rival, seed, plan) for seed in range(10)]
