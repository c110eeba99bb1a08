"""Callers of one rate limiter whose limits differ."""

from bisect import bisect_right
from collections import defaultdict
from contextlib import suppress
from itertools import pairwise
from random import Random

import anyio
import pytest

import folkmoot
from folkmoot.core.protocol.codec import pack, unpack
from folkmoot.history.checking import check
from folkmoot.history.reading import read
from folkmoot.history.search import Verdict
from folkmoot.primitives.locking import permit_ledger
from folkmoot.primitives.locking._meters import METERS_MAX
from folkmoot.primitives.locking._shared_rates import LANES_MAX
from folkmoot.primitives.locking.rate_limiter_machine import RateLimiterMachine
from folkmoot.testing import simulate
from tests.support.history.recording import passed, path  # noqa: F401 - a fixture
from tests.support.sampling import scaled

DAY = 86400


def excess(permits, rate, burst):
    """Return the most permits by which any period exceeds a token bucket."""
    used = worst = before = 0
    for at, count in permits:
        used, before = max(0, used - (at - before) * rate) + count, at
        worst = max(worst, used - burst)
    return worst


async def busy(cluster, limit, permits, seconds, callers=3):
    """Keep callers waiting, and record the time of each permit."""

    async def call():
        while True:
            await cluster.rate_limiter("r", **limit).acquire()
            permits.append((anyio.current_time(), 1))

    with anyio.move_on_after(seconds):
        async with anyio.create_task_group() as tasks:
            for _ in range(callers):
                tasks.start_soon(call)


async def compete(cluster, limits, seconds):
    permits = [[] for _ in limits]
    async with anyio.create_task_group() as tasks:
        for limit, own in zip(limits, permits, strict=True):
            tasks.start_soon(busy, cluster, limit, own, seconds)
    return permits


@pytest.fixture
def _restored_often(monkeypatch):
    """Replace a limiter's state with that of its snapshot before each change of limit."""
    bind = RateLimiterMachine.folkmoot_bind

    def restore_and_bind(self, context, config):
        copy = RateLimiterMachine(self.folkmoot_config())
        copy.restore(unpack(pack(self.snapshot())))
        assert pack(copy.snapshot()) == pack(self.snapshot())
        vars(self).update(vars(copy))
        bind(self, context, config)

    monkeypatch.setattr(RateLimiterMachine, "folkmoot_bind", restore_and_bind)


@pytest.fixture
def issuers(monkeypatch):
    """Map each (receipt, count) of a rate to the machines that have issued it, oldest first.

    A permit's time does not identify its machine, which can issue it in the batch that deletes it.
    """
    found, charge = defaultdict(list), RateLimiterMachine._charge_meters

    def note_and_charge(self, context, count):
        if not self._quota:
            found[self._next, count].append(self)
        charge(self, context, count)

    monkeypatch.setattr(RateLimiterMachine, "_charge_meters", note_and_charge)
    return found


@pytest.mark.usefixtures("_restored_often")
@pytest.mark.parametrize("seed", range(scaled(6, 120)))
@pytest.mark.heavy
async def test_random_callers_stay_within_the_highest_rate(cluster, issuers, seed):
    random = Random(seed)
    limits = [
        {"rate": random.choice([1, 2, 5, 10]), "burst": random.choice([1, 3, 10, 25])}
        for _ in range(random.choice([2, 2, 3, 12]))
    ]
    permits, deletions, taken = defaultdict(list), [], []

    async def call(limit):
        limiter = cluster.rate_limiter("r", **limit)
        count = random.randint(1, min(limit["burst"], 3))
        with suppress(folkmoot.WouldBlock, folkmoot.OperationTimeout, folkmoot.ResourceDeleted):
            match random.randrange(5):
                case 0:
                    got = await limiter.acquire_nowait(count)
                case 1:
                    got = await limiter.acquire(count, timeout=random.random() * 2)
                case 2:
                    with anyio.move_on_after(random.random()) as scope:
                        got = await limiter.acquire(count)
                    if scope.cancelled_caught:
                        return
                case _:
                    got = await limiter.acquire(count)
            permits[issuers[got.receipt, count][-1]].append((anyio.current_time(), count))

    async def caller(limit):
        for _ in range(12):
            await call(limit)
            await anyio.sleep(random.choice([0, 0, 0, 0.1, 0.5, 4]))

    async def use_quota():
        for _ in range(20):
            with suppress(folkmoot.WouldBlock, folkmoot.ResourceDeleted):
                await cluster.rate_limiter("r", rate=7, window=1e9).acquire_nowait()
                taken.append((anyio.current_time(), 1))
            await anyio.sleep(random.random())

    with anyio.fail_after(600):  # no waiter is forgotten or starved
        async with anyio.create_task_group() as tasks:
            for limit in (limits * 4)[:12]:
                tasks.start_soon(caller, limit)
            if seed % 2:
                tasks.start_soon(use_quota)
            for _ in range(seed % 3):
                await anyio.sleep(random.random() * 8)
                await cluster.delete("r")
                deletions.append(anyio.current_time())

    def lives(records):  # a deletion starts the count again
        return [
            [one for one in records if bisect_right(deletions, one[0]) == life]
            for life in range(len(deletions) + 1)
        ]

    rate, burst = (max(limit[name] for limit in limits) for name in ("rate", "burst"))
    assert sum(map(len, permits.values())) > 20
    by_life = defaultdict(list)
    for own in permits.values():  # an idle limiter is also replaced, but must keep the bound
        by_life[bisect_right(deletions, own[0][0])] += own
    # Log time counts whole milliseconds, which can shorten a period at each of its ends.
    assert max(excess(life, rate, burst) for life in by_life.values()) <= rate * 0.002
    assert max(map(len, lives(taken))) <= 7
    assert len(taken) >= 7 * (seed % 2)


@pytest.mark.parametrize("other", [{"rate": 5}, {"rate": 10, "burst": 1}, {"rate": 1, "burst": 10}])
async def test_two_rates_share_the_higher_one(cluster, other):
    first, second = await compete(cluster, [{"rate": 10}, other], 6)
    assert 67 <= len(first) + len(second) <= 70
    assert min(len(first), len(second)) >= 5


async def test_a_slow_waiter_does_not_hold_up_a_faster_rate(cluster):
    slow, fast = await compete(cluster, [{"rate": 1, "per": 3600}, {"rate": 10}], 3)
    assert len(slow) <= 1
    assert len(fast) >= 37


async def test_a_rate_that_has_left_no_longer_raises_the_ceiling(cluster):
    await cluster.rate_limiter("r", rate=1000).acquire()
    await compete(cluster, [{"rate": 4}, {"rate": 2}], 2)
    assert sum(map(len, await compete(cluster, [{"rate": 4}, {"rate": 2}], 5))) <= 24


async def test_a_forgotten_rate_does_not_get_its_burst_twice(cluster):
    large, permits = cluster.rate_limiter("r", rate=10, burst=20), []
    await large.acquire(20)
    await busy(cluster, {"rate": 10, "burst": 1}, permits, 5)
    assert len(permits) >= 48
    assert (await large.allowance()).remaining <= 1
    with pytest.raises(folkmoot.RateLimited):
        await large.acquire_nowait(5)


async def test_more_rates_than_lanes_are_all_served(cluster):
    limits = [{"rate": 10, "burst": burst} for burst in range(1, LANES_MAX + 3)]

    async def call(limit):
        for _ in range(3):
            await cluster.rate_limiter("r", **limit).acquire()

    with anyio.fail_after(20):
        async with anyio.create_task_group() as tasks:
            for limit in limits:
                tasks.start_soon(call, limit)
    await anyio.sleep(10)
    assert not await cluster.exists("r")


@pytest.mark.parametrize(("last", "least"), [(20, 10), (0.5, 1)])
async def test_a_rate_beyond_the_lanes_does_not_starve(cluster, last, least):
    permits = []
    async with anyio.create_task_group() as tasks:
        for rate in range(1, LANES_MAX + 2):
            tasks.start_soon(busy, cluster, {"rate": rate, "per": 10, "burst": 1}, permits, 70, 2)
        await anyio.sleep(1)
        before = len(permits)
        await busy(cluster, {"rate": last, "per": 10, "burst": 1}, own := [], 65, 2)
    assert len(own) >= least
    assert excess(sorted(permits[before:] + own), max(last, LANES_MAX + 1) / 10, 1) <= 0.01


@pytest.mark.usefixtures("_restored_often")
@pytest.mark.parametrize("step", [-1, 1])
async def test_callers_that_compute_their_rate_take_turns(cluster, step):
    rates, permits, served = iter(range(10_000, 10_000 + 500 * step, step)), [], [0] * 24

    async def call(number):
        while True:
            await cluster.rate_limiter("r", rate=next(rates), per=1000, burst=1).acquire()
            permits.append((anyio.current_time(), 1))
            served[number] += 1

    with anyio.move_on_after(10):
        async with anyio.create_task_group() as tasks:
            for number in range(len(served)):
                tasks.start_soon(call, number)
    assert min(served) >= 3
    assert len(permits) >= 95
    assert excess(permits, 10.5, 1) <= 0.03


async def test_a_computed_rate_accrues_between_refusals(cluster):
    admitted = 0
    for rate in range(10_000, 10_100):
        with suppress(folkmoot.RateLimited):
            await cluster.rate_limiter("r", rate=rate, per=1000, burst=1).acquire_nowait()
            admitted += 1
        await anyio.sleep(0.026)
    assert 24 <= admitted <= 27


async def test_large_requests_count_in_full_in_a_shared_lane(cluster):
    permits = []

    async def call(burst):
        for _ in range(2):
            await cluster.rate_limiter("r", rate=10, burst=burst).acquire(burst)
            permits.append((anyio.current_time(), burst))

    with anyio.fail_after(60):
        async with anyio.create_task_group() as tasks:
            for burst in range(1, 2 * LANES_MAX + 1):
                tasks.start_soon(call, burst)
    assert excess(permits, 10, 2 * LANES_MAX) <= 0.02


async def test_configure_applies_to_the_waiters_of_every_rate(cluster):
    limiters = [cluster.rate_limiter("r", rate=rate, per=DAY, burst=1) for rate in (1, 2)]
    await limiters[0].acquire()
    times = []

    async def wait(limiter):
        await limiter.acquire()
        times.append(anyio.current_time())

    with anyio.fail_after(10):
        async with anyio.create_task_group() as tasks:
            for limiter in limiters * 2:
                tasks.start_soon(wait, limiter)
            await anyio.sleep(1)
            await limiters[0].configure(rate=1, per=1)
    assert [b - a for a, b in pairwise(times)] == pytest.approx([1] * 3, abs=0.1)


@pytest.mark.parametrize("other", [{"per": 60}, {"window": "day"}, {"window": 1e6}])
@pytest.mark.parametrize("is_atomic", [False, True])
async def test_kinds_of_limits_count_apart(cluster, other, is_atomic):
    limiters = [
        cluster.rate_limiter("r", rate=10, **period) for period in (other, {"window": "month"})
    ]
    for left in reversed(range(10)):
        if is_atomic:
            async with cluster.transaction() as t:
                outcomes = [t.do(one.acquire_nowait) for one in limiters]
            allowances = [one.value for one in outcomes]
        else:
            allowances = [await one.acquire_nowait() for one in limiters]
        assert [one.remaining for one in allowances] == [left, left]


RATE, QUOTA = {"rate": 1000, "per": DAY}, {"rate": 10, "window": "month"}
DAILY = {"rate": 3, "window": "day"}


@pytest.mark.parametrize(("own", "other"), [(RATE, QUOTA), (QUOTA, RATE), (DAILY, QUOTA)])
@pytest.mark.parametrize("used", [[1], [0, 1], [1, 0]])
async def test_configure_is_refused_beside_another_kind(cluster, own, other, used):
    limiters = [cluster.rate_limiter("r", **limit) for limit in (own, other)]
    for number in used:
        await limiters[number].acquire()
    with pytest.raises(folkmoot.BadCommand, match="give each limit its own name"):
        await limiters[0].configure(rate=5)
    assert [(await one.allowance()).limit for one in limiters] == [own["rate"], other["rate"]]


@pytest.mark.parametrize(("own", "other"), [(RATE, QUOTA), (QUOTA, RATE)])
async def test_a_configured_limit_never_replaces_another_kind(cluster, own, other):
    configured, late = (cluster.rate_limiter("r", **limit) for limit in (own, other))
    await configured.configure(rate=5)

    async def take_both():
        async with cluster.transaction() as t:
            t.do(configured.acquire_nowait)
            t.do(late.acquire_nowait)

    for call in late.acquire, take_both:
        with pytest.raises(folkmoot.BadCommand, match="reset_settings"):
            await call()
    assert (await configured.allowance()).remaining == 5
    await late.reset_settings()
    assert (await late.acquire()).limit == other["rate"]


@pytest.mark.parametrize("consistency", ["linearizable", "sequential"])
async def test_describe_answers_for_its_own_limit(cluster, consistency):
    limits = RATE, QUOTA, {"rate": 2000, "per": DAY}, {"rate": 7, "window": 1e9}
    limiters = [cluster.rate_limiter("r", **limit) for limit in limits]
    for number in 0, 1, 1, 0, 1:
        await limiters[number].acquire()
    found = [(await one.describe(consistency=consistency))["available"] for one in limiters]
    assert found == [998, 7, 1998, 7]


async def test_a_further_window_is_refused_and_no_count_is_lost(cluster):
    *quotas, further = (
        cluster.rate_limiter("r", rate=2, window=window)
        for window in [100, *range(10**9 - METERS_MAX, 10**9)]
    )
    await anyio.sleep((await quotas[0].allowance()).reset_after + 1)  # clear of the boundary
    for quota in quotas:
        await quota.acquire()

    async def take_both():
        async with cluster.transaction() as t:
            t.do(quotas[1].acquire_nowait)
            t.do(further.acquire_nowait)

    for call in further.acquire, take_both:
        with pytest.raises(folkmoot.LimitExceeded, match="give this quota its own name"):
            await call()
    assert [(await quota.acquire()).remaining for quota in quotas] == [0] * METERS_MAX
    await anyio.sleep(100)
    assert (await further.acquire()).remaining == 1


async def test_many_rates_do_not_reset_a_quota(cluster):
    quota = cluster.rate_limiter("r", rate=5, window="month")
    await quota.acquire()
    for rate in range(100, 112):
        await cluster.rate_limiter("r", rate=rate, per=DAY).acquire(2)
    assert (await quota.allowance()).remaining == 4


@pytest.mark.parametrize("period", [{"per": DAY}, {"window": "month"}])
async def test_a_transaction_refuses_two_limits_of_one_kind(cluster, period):
    low, high = (cluster.rate_limiter("r", rate=rate, **period) for rate in (10, 30))

    async def take_both():
        async with cluster.transaction() as t:
            t.do(low.acquire_nowait)
            t.do(high.acquire_nowait)

    with pytest.raises(folkmoot.BadCommand, match="give each limit its own name"):
        await take_both()
    assert (await low.allowance()).remaining == 10


async def test_a_quota_can_have_53_bits(cluster):
    quota = cluster.rate_limiter("r", rate=2**53, window="month")
    taken = await quota.acquire(2**52)
    await quota.refund(taken, 2**51)
    assert (await quota.allowance()).remaining == 3 * 2**51
    assert (await cluster.rate_limiter("r", rate=5, window="month").allowance()).remaining == 0
    for rate in 2**52, 5, 2**51 + 1:
        await quota.configure(rate=rate)
        assert (await quota.allowance()).limit == rate
        assert await quota.settings() == {"rate": rate}
    await quota.reset_settings()
    assert (await quota.allowance()).limit == 2**53
    with pytest.raises(folkmoot.ConfigError, match="a quota is at most"):
        cluster.rate_limiter("r", rate=2**53 + 1, window="month")
    with pytest.raises(folkmoot.ConfigError):
        cluster.rate_limiter("r", rate=2**31)


@pytest.mark.parametrize("zone", ["UTC", "Asia/Tokyo", "America/Chicago"])
def test_calendar_quotas_can_be_simulated(zone):
    async def main(_):
        async with folkmoot.open() as cluster:
            for window in "day", "month":
                quota = cluster.rate_limiter("r", rate=5, window=window, timezone=zone)
                assert (await quota.acquire_nowait()).remaining == 4

    simulate(main)


@pytest.mark.parametrize("fault", [None, "no ceiling", "no quota"])
async def test_the_history_checker_covers_differing_limits(path, monkeypatch, fault):  # noqa: F811
    if fault == "no ceiling":
        monkeypatch.setattr(RateLimiterMachine, "_charge_ceiling", lambda *_: None)
    elif fault == "no quota":
        monkeypatch.setattr(permit_ledger.Window, "charge", lambda *_: None)
    async with folkmoot.open("memory://") as cluster:
        for window in ["day", "month"] * 3:
            with suppress(folkmoot.RateLimited):
                await cluster.rate_limiter("r", rate=2, window=window).acquire_nowait()
        await compete(cluster, [{"rate": 10}, {"rate": 5}], 3)
    if fault is None:
        passed(path)
    else:
        assert check(read([path])).verdict is not Verdict.LINEARIZABLE
