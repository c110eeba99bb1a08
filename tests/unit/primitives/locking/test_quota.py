"""Quotas, refunds, and several limits in one transaction."""

from datetime import datetime
from itertools import pairwise
from zoneinfo import ZoneInfo

import anyio
import pytest

import folkmoot
import folkmoot.sync
from folkmoot.api.calendar_windows import Calendar
from folkmoot.api.occurrences import Clock

DAY = 86400


async def count_admitted(limiter, most=1000):
    for count in range(most):
        try:
            await limiter.acquire_nowait()
        except folkmoot.RateLimited:
            return count
    return most


async def test_an_upgrade_binds_the_next_call(cluster):
    free = cluster.rate_limiter("r", rate=5, per=60)
    assert await count_admitted(free) == 5
    assert 595 <= await count_admitted(cluster.rate_limiter("r", rate=600, per=60)) <= 610


async def test_a_downgrade_does_not_lock_the_caller_out(cluster):
    await cluster.rate_limiter("r", rate=600, per=60).acquire(600)
    with pytest.raises(folkmoot.RateLimited) as refusal:
        await cluster.rate_limiter("r", rate=5, per=60).acquire_nowait()
    assert refusal.value.retry_after == pytest.approx(12, abs=0.1)


@pytest.mark.parametrize("period", [{"per": DAY}, {"window": "day"}, {"window": 1e6}])
async def test_alternating_limits_create_no_permits(cluster, period):
    low, high = (cluster.rate_limiter("r", rate=rate, **period) for rate in (10, 30))
    counts = [await count_admitted(one, most=1) for one in [low, high] * 40]
    assert (sum(counts), sum(counts[::2])) == (30, 5)


async def test_a_fast_rate_does_not_refill_a_slow_one(cluster):
    slow, fast = cluster.rate_limiter("r", rate=3, per=DAY), cluster.rate_limiter("r", rate=50)
    admitted = await count_admitted(slow)
    for _ in range(5):
        await fast.acquire()
        await anyio.sleep(2)
        admitted += await count_admitted(slow)
    assert admitted == 3


@pytest.mark.parametrize(
    "other", [{"rate": 1, "per": 3600}, {"rate": 1000}, {"rate": 1, "window": 1e6}]
)
async def test_waiters_keep_their_rate_when_another_limit_calls(cluster, other):
    limiter, passed = cluster.rate_limiter("r", rate=1, per=2), []

    async def wait():
        await limiter.acquire()
        passed.append(anyio.current_time())

    with anyio.fail_after(60):
        async with anyio.create_task_group() as tasks:
            for _ in range(5):
                tasks.start_soon(wait)
            await anyio.sleep(1)
            await count_admitted(cluster.rate_limiter("r", **other), most=1)
    assert [b - a for a, b in pairwise(passed)] == pytest.approx([2] * 4, abs=0.2)


async def test_a_quota_admits_its_rate_in_each_window(cluster):
    quota = cluster.rate_limiter("r", rate=3, window=20)
    await anyio.sleep((await quota.allowance()).reset_after + 0.1)
    first = await quota.acquire_nowait(2)
    assert (first.count, first.limit, first.remaining) == (2, 3, 1)
    await anyio.sleep(15)
    with pytest.raises(folkmoot.WouldBlock) as refusal:
        await quota.acquire_nowait(2)
    assert refusal.value.headers == {
        "Retry-After": "5",
        "RateLimit-Limit": "3",
        "RateLimit-Remaining": "1",
        "RateLimit-Reset": "5",
    }
    with pytest.raises(folkmoot.OperationTimeout, match="no permit was used"):
        await quota.acquire(2, timeout=1)
    assert await quota.describe() == {"available": 1}
    assert (await quota.acquire(2)).remaining == 1
    with pytest.raises(folkmoot.LimitExceeded, match="the quota is 3"):
        await quota.acquire(4)


async def test_an_idle_quota_removes_itself(cluster):
    allowance = await cluster.rate_limiter("r", rate=3, window=20).acquire()
    await anyio.sleep(allowance.reset_after + 5)
    assert not await cluster.exists("r")


async def test_a_calendar_quota_resets_at_local_midnight(cluster):
    quota = cluster.rate_limiter("r", rate=1, window="month", timezone="Asia/Tokyo")
    end = datetime.fromtimestamp((await quota.acquire()).receipt / 1000, ZoneInfo("Asia/Tokyo"))
    assert (end.day, end.hour, end.minute) == (1, 0, 0)
    assert await quota.settings() == {"rate": 1}
    await quota.configure(rate=2)
    assert await count_admitted(quota) == 1
    with pytest.raises(folkmoot.BadCommand, match="configure only its rate"):
        await quota.configure(burst=5)


@pytest.mark.parametrize(
    ("unit", "zone", "now", "hours"),
    [
        ("day", "Europe/Berlin", "2027-03-28T12:00Z", [24, 23, 24]),
        ("day", "America/Santiago", "2027-09-05T12:00Z", [24, 23, 24]),  # midnight is skipped
        ("month", "UTC", "2028-01-31T23:59Z", [31 * 24, 31 * 24, 29 * 24]),
    ],
)
def test_calendar_boundaries(monkeypatch, unit, zone, now, hours):
    monkeypatch.setattr(Clock, "now", datetime.fromisoformat(now).timestamp)
    starts = Calendar(unit, zone).boundaries()
    assert [(b - a) / 3_600_000 for a, b in pairwise(starts)] == hours


async def test_a_client_with_a_wrong_clock_is_told_so(cluster, monkeypatch):
    monkeypatch.setattr(Clock, "now", lambda: 10**9)
    with pytest.raises(folkmoot.BadCommand, match="correct the clock"):
        await cluster.rate_limiter("r", rate=1, window="day").acquire()


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        ({"window": "week"}, "expected 'day', 'month' or"),
        ({"window": 0}, "window=0: expected"),
        ({"window": 60, "per": 60}, "no per or burst"),
        ({"window": "day", "burst": 1}, "no per or burst"),
        ({"window": 60, "timezone": "UTC"}, "needs window='day'"),
        ({"window": "day", "timezone": "Mars/Olympus"}, "is not known here"),
        ({"window": "day", "rate": 0.5}, "rate"),
    ],
)
async def test_bad_arguments_are_refused(cluster, arguments, text):
    with pytest.raises(folkmoot.UsageError, match=text):
        cluster.rate_limiter("r", **{"rate": 5, **arguments})


@pytest.mark.parametrize("period", [{"per": DAY}, {"window": "month"}])
@pytest.mark.parametrize("call", ["acquire", "acquire_nowait"])
async def test_a_refund_returns_unused_permits_once(cluster, period, call):
    limiter = cluster.rate_limiter("r", rate=5000, **period)
    reserved = await getattr(limiter, call)(4000)
    await limiter.acquire(1000)
    await limiter.refund(reserved, 3100)
    assert (await limiter.allowance()).remaining == 3100
    with pytest.raises(folkmoot.UsageError, match="only 900"):
        await limiter.refund(reserved, 3100)
    with pytest.raises(folkmoot.UsageError, match="pass what acquire"):
        await cluster.rate_limiter("other", rate=1).refund(reserved, 1)


@pytest.mark.parametrize("period", [{"per": 10}, {"window": 10}])
async def test_a_refund_never_credits_a_later_window(cluster, period):
    limiter = cluster.rate_limiter("r", rate=1000, **period)
    reserved = await limiter.acquire(1000)
    await anyio.sleep(reserved.reset_after + 0.1)
    await limiter.acquire(1000)
    await limiter.refund(reserved, 1000)
    assert (await limiter.allowance()).remaining < 10


async def test_several_limits_are_taken_all_or_none(cluster):
    minute = cluster.rate_limiter("minute", rate=5, per=DAY)
    day = cluster.rate_limiter("day", rate=3, window="month")

    async def take(*limiters):
        async with cluster.transaction() as t:
            outcomes = [t.do(limiter.acquire_nowait, 2) for limiter in limiters]
        return [outcome.value for outcome in outcomes]

    taken = await take(minute, day)
    assert [one.remaining for one in taken] == [3, 1]
    for limiters in (minute, day), (minute, minute):
        with pytest.raises(folkmoot.RateLimited) as refusal:
            await take(*limiters)
        assert refusal.value.allowance.name == limiters[1].name
    assert (await minute.allowance()).remaining == 3
    async with cluster.transaction() as t:
        await minute.acquire_nowait()  # allowed directly, and not undone
        t.do(day.refund, taken[1], 2)
    assert (taken[1].count, (await day.allowance()).remaining) == (0, 3)
    with pytest.raises(folkmoot.UsageError):
        async with cluster.transaction() as t:
            t.do(minute.acquire)


@pytest.mark.heavy
def test_the_blocking_api(tmp_path):
    with folkmoot.sync.open(f"shared://{tmp_path}") as cluster:
        quota = cluster.rate_limiter("r", rate=50, window="month")
        taken = [quota.acquire_nowait() for _ in range(50)]
        with pytest.raises(folkmoot.RateLimited):
            quota.acquire_nowait()
        quota.refund(taken[0], 1)
        with cluster.transaction() as t:
            last = t.do(quota.acquire_nowait)
        assert last.value.remaining == quota.allowance().remaining == 0
