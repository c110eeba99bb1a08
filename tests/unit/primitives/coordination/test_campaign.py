"""`Election.campaign()` through the async API."""

import anyio
import pytest

from folkmoot import ClosedError, ElectionTimeout, Fenced, LeaseLost, NotHeld, UsageError
from tests.support.primitives.leases import lose_session, simulated

pytestmark = pytest.mark.slow


def recorded(cluster, events, name, **options):
    """Return a campaign whose job runs for the whole term, and is slow to stop."""

    async def job(term):
        events.append(f"{name} starts")
        try:
            await anyio.sleep_forever()
        finally:
            with anyio.CancelScope(shield=True):
                await anyio.sleep(1)
            events.append(f"{name} stops")

    def lost(term):
        events.append(f"{name} lost")

    return cluster.election("e").campaign(value=name, on_elected=job, on_lost=lost, **options)


@simulated
async def test_one_candidate_leads_and_the_other_waits(sim, a, b):
    async with a.election("e").campaign(value="a") as first:
        term = await first.wait_elected()
        async with b.election("e").campaign(value="b") as second:
            with pytest.raises(ElectionTimeout, match="remains a candidate"):
                await second.wait_elected(timeout=1)
            assert (first.is_leader, second.is_leader, first.term) == (True, False, term)
            assert (await second.leader()).value == "a"
            with pytest.raises(NotHeld, match="not been elected"):
                await b.map("m").set("k", 1, fence=second.term)
        assert await a.election("e").candidates() == ()
    assert (first.is_leader, await b.election("e").leader()) == (False, None)
    with pytest.raises(Fenced):
        await a.map("m").set("k", 1, fence=first.term)
    with pytest.raises(ClosedError):
        await first.wait_elected()


@simulated
async def test_a_campaign_that_is_never_started_warns(sim, a, b):
    with pytest.warns(RuntimeWarning, match="never started"):
        a.election("e").campaign(on_elected=print)


async def transfer(campaign, cluster):
    election = cluster.election("e")
    await election.transfer_to((await election.candidates())[0])


ORDERLY = {
    "resign": lambda campaign, cluster: campaign.resign(),
    "close": lambda campaign, cluster: campaign.close(),
    "close the cluster": lambda campaign, cluster: cluster.close(),
    "election.resign": lambda campaign, cluster: cluster.election("e").resign(),
    "transfer": transfer,
}


@pytest.mark.parametrize("end", ORDERLY.values(), ids=ORDERLY)
@simulated
async def test_a_successor_starts_after_the_functions_have_returned(sim, a, b, end):
    events = []
    async with recorded(a, events, "a") as first:
        await first.wait_elected()
        async with recorded(b, events, "b") as second:
            await anyio.sleep(1)
            await end(first, a)
            await second.wait_elected(timeout=5)
            assert events == ["a starts", "a stops", "a lost", "b starts"]
            assert (first.is_leader, first.error) == (False, None)


async def evict(campaign, a, b):
    await b.election("e").evict(campaign.term.number)


LOSSES = {
    "session": lambda campaign, a, b: lose_session(b, a),
    "eviction": evict,
    "resign": lambda campaign, a, b: campaign.resign(),
    "term.resign": lambda campaign, a, b: campaign.term.resign(),
}


@pytest.mark.parametrize("lose", LOSSES.values(), ids=LOSSES)
@simulated
async def test_a_campaign_runs_again_after_losing_the_leadership(sim, a, b, lose):
    events = []
    async with recorded(a, events, "a") as campaign:
        first = await campaign.wait_elected()
        await lose(campaign, a, b)
        await anyio.sleep(5)
        assert campaign.is_leader
        assert campaign.term.token > first.token
        assert events == ["a starts", "a stops", "a lost", "a starts"]


@simulated
async def test_a_failing_job_resigns_and_backs_off(sim, a, b):
    began = []

    def job(term):
        began.append(anyio.current_time())
        raise ValueError("broken")

    async with a.election("e").campaign(on_elected=job) as campaign:
        await anyio.sleep(10)
        assert (campaign.is_leader, await campaign.leader()) == (False, None)
    assert [round(at - began[0]) for at in began] == [0, 1, 3, 7]


@pytest.mark.parametrize("hook", ["on_elected", "on_lost"])
@simulated
async def test_a_function_can_close_its_campaign(sim, a, b, hook):
    campaign = a.election("e").campaign(**{hook: lambda term: campaign.close()})
    with anyio.fail_after(10):
        async with campaign:
            await anyio.sleep(1)
            await campaign.resign()
            await anyio.sleep(1)
            assert await campaign.leader() is None


@simulated
async def test_a_lease_keeps_the_term_for_the_next_client(sim, a, b):
    lease, events = await a.lease(30), []
    token = (await recorded(a, events, "a", lease=lease).wait_elected()).token
    await a.close()
    await anyio.sleep(10)
    async with recorded(b, events, "b", lease=await b.find_lease(lease.id)) as campaign:
        assert (await campaign.wait_elected()).token == token
        await anyio.sleep(30)
        assert not campaign.is_leader
        with pytest.raises(LeaseLost):
            await campaign.wait_elected()
    assert events == ["a starts", "a stops", "a lost", "b starts", "b stops", "b lost"]


async def test_is_leader_is_false_after_the_deadline_even_if_the_loop_is_blocked(cluster):
    lease = await cluster.lease(60)
    async with cluster.election("e").campaign(lease=lease) as campaign:
        await campaign.wait_elected()
        now, cluster.client._now = cluster.client._now, lambda: now() + 60
        assert not campaign.is_leader
        cluster.client._now = now


async def test_invalid_campaign_arguments_raise_usage_error_at_once(cluster):
    election = cluster.election("e", str)
    for wrong in ({"priority": "high"}, {"lease": "id"}, {"on_elected": lambda: None}):
        with pytest.raises(UsageError):
            election.campaign(**wrong)
    with pytest.raises(UsageError, match="not started"):
        assert election.campaign().is_leader
