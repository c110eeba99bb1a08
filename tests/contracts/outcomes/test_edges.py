"""Cases of unanswered commands that run every time, and those that the table cannot express."""

import asyncio
import functools

import pytest

import folkmoot
from folkmoot.cli.common.exits import ExitCode, failure_of
from folkmoot.core.state.resources.directory import Directory
from tests.contracts.outcomes.cell import WAITS, Cell, try_cell
from tests.contracts.outcomes.rows import ROWS
from tests.contracts.outcomes.world import run, told

LATE = "timeout", 8


@pytest.mark.heavy
@pytest.mark.parametrize(
    ("name", "fault", "side", "number", "caller", "said"),
    [
        (
            "Grant.release in a transaction after Lock.acquire [lease]",
            "long outage",
            "reply",
            1,
            WAITS,
            "maybe",
        ),
        ("Lock.acquire [lease]", "long outage", "reply", 1, LATE, "maybe"),
        ("Lease.revoke [lease]", "long outage", "reply", 1, LATE, "maybe"),
        (
            "Lease.revoke, during a renewal [lease]",
            "long outage",
            "reply",
            2,
            ("timeout", 1),
            "maybe",
        ),
        ("Barrier.wait, first", "long outage", "reply", 2, WAITS, "maybe"),
        ("RateLimiter.acquire_nowait", "long outage", "reply", 1, WAITS, "maybe"),
        ("Semaphore.keep", "short outage", "reply", 1, ("timeout", 1), "maybe"),
        ("Grant.release after Lock.acquire [lease]", "second user", "request", 1, WAITS, "ok"),
        ("EphemeralEntry.leave in a group [lease]", "second user", "request", 1, LATE, "maybe"),
    ],
)
def test_an_unanswered_command_is_reported_as_such(name, fault, side, number, caller, said):
    [row] = [one for one in ROWS if one.name == name]
    trial = try_cell(row, Cell(fault, side, number, caller))
    assert (trial.said, trial.problems) == (said, set())


LEASED_CALLS = {
    "lock": lambda c, **options: c.lock("held").acquire(**options),
    "keep_place": lambda c, **options: c.lock("held").acquire(keep_place=True, **options),
    "locks": lambda c, **options: c.locks("free", "held", **options).obtain(),
    "job": lambda c, **options: c.queue("q").obtain(**options),
    "keyed job": lambda c, **options: c.queue("q").obtain(request_key="k", **options),
}


@pytest.mark.heavy
@pytest.mark.parametrize("call", LEASED_CALLS.values(), ids=LEASED_CALLS)
def test_an_ordinary_timeout_was_not_applied(call):
    async def test(w):
        await w.other.lock("held").acquire()
        for timeout in 0, 0.5:
            said, error = await told(call(w.mine, lease=await w.mine.lease(60), timeout=timeout))
            assert isinstance(error, folkmoot.OperationTimeout)
            assert (said, w.logged) == ("no", [])

    run(test)


def test_an_unconfirmed_withdrawal_names_the_callers_timeout_and_the_remedy():
    async def test(w):
        lease = await w.mine.lease(600)
        w.lose("reply")
        with pytest.raises(folkmoot.LockTimeout, match=r"timeout=8\).*repeat the call") as raised:
            await w.mine.lock("l").acquire(lease=lease, timeout=8)
        assert "withdrawn" not in str(raised.value)
        assert failure_of(raised.value).exit_code is ExitCode.OUTCOME_UNKNOWN

    run(test)


@pytest.mark.heavy
@pytest.mark.parametrize("refusal", [folkmoot.PermissionDenied, folkmoot.LimitExceeded])
@pytest.mark.parametrize("name", ["acquire", "join", "renew", "release", "leave"])
def test_a_refused_resend_leaves_the_outcome_unknown(name, refusal, monkeypatch):
    def refuse(*_):
        raise refusal("refused")

    async def test(w):
        lease = await w.mine.lease(600)
        grant = await w.mine.lock("held").acquire(lease=lease)
        entry = await w.mine.group("g").join(1, lease=lease).obtain()
        calls = {
            "acquire": functools.partial(w.mine.lock("l").acquire, lease=lease),
            "join": entry.obtain,
            "renew": lease.renew,
            "release": grant.release,
            "leave": entry.leave,
        }
        w.lose("reply", outage_s=0.5)
        call = asyncio.create_task(told(calls[name]()))
        await w.struck.wait()
        await w.other.client.directory.command("end_session", w.mine.client.session_id)
        monkeypatch.setattr(Directory, "check_lease", refuse)
        said, error = await call
        assert (said, type(error)) == ("maybe", folkmoot.NotHeld if name == "release" else refusal)
        assert grant.held == (name != "release")

    run(test)


def test_a_job_that_arrives_at_the_timeout_is_found_again_by_its_request_key():
    async def test(w):
        lease = await w.mine.lease(600)
        obtain = functools.partial(w.mine.queue("q").obtain, lease=lease, request_key="k")
        w.simulation._network.delay("caller", "node-1", 0.05)
        call = asyncio.create_task(told(obtain(timeout=0.5)))
        await asyncio.sleep(0.49)
        await w.other.queue("q").put("job")
        assert (await call)[0] == "maybe"
        assert (await obtain(timeout=0)).value == "job"

    run(test)


@pytest.mark.parametrize("in_transaction", [False, True])
def test_a_lost_release_of_a_shared_grant_ends_it_locally_and_gives_the_remedy(in_transaction):
    async def release_in_transaction(w, grant):
        async with w.mine.transaction() as t:
            t.do(grant.release)

    async def test(w):
        lease, lock = await w.mine.lease(600), w.mine.lock("l")
        first, second = [await lock.acquire(lease=lease) for _ in range(2)]
        w.lose("request")
        release = release_in_transaction(w, second) if in_transaction else second.release()
        call = asyncio.create_task(told(release))
        await w.struck.wait()
        assert (first.held, second.held) == (False, False)
        await call
        await asyncio.sleep(12)
        assert (first.held, await w.is_current(first)) == (False, True)
        assert w.has_logged("lock 'l'", "acquire and release it again")
        await (await lock.acquire(lease=lease)).release()
        assert not await w.is_current(first)

    run(test)


POLLED = {
    "lock": lambda c, **options: c.lock("r").acquire(**options),
    "election": lambda c, **options: c.election("r").acquire(**options),
    "permits": lambda c, **options: c.semaphore("r", permits=1).acquire(request_key="k", **options),
}


@pytest.mark.heavy
@pytest.mark.parametrize("next_user", [None, "mine", "other"])
@pytest.mark.parametrize("acquire", POLLED.values(), ids=POLLED)
@pytest.mark.parametrize("ends_with_poll", [True, False])
def test_a_pollers_lost_release_frees_the_grant_unless_it_has_another_user(
    acquire, next_user, ends_with_poll
):
    async def test(w):
        lease = await w.mine.lease(600)
        poll = functools.partial(acquire, w.mine, lease=lease, keep_place=True)
        rival = await acquire(w.other, lease=await w.other.lease(600))
        for timeout in 0, 0.1:
            assert (await told(poll(timeout=timeout)))[0] == "no"
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(poll(), 0.1)
        await rival.release()
        grant = await poll(timeout=0, keep_place=ends_with_poll)
        if next_user == "mine":
            await poll(timeout=0)
        w.lose("request")
        await grant.release()
        if next_user == "other":
            await acquire(w.other, lease=await w.other.find_lease(lease.id), keep_place=True)
        await asyncio.sleep(12)
        assert await w.is_current(grant) == bool(next_user)

    run(test)


@pytest.mark.heavy
@pytest.mark.parametrize("has_user", [False, True])
@pytest.mark.parametrize("ending", ["timeout", "cancellation"])
@pytest.mark.parametrize("acquire", POLLED.values(), ids=POLLED)
def test_a_grant_is_freed_when_all_calls_that_requested_it_give_up(acquire, ending, has_user):
    async def test(w):
        lease = await w.mine.lease(600)
        w.lose("reply", outage_s=12 if ending == "timeout" else 1.5)
        calls = [asyncio.create_task(acquire(w.mine, lease=lease, timeout=8)) for _ in range(3)]
        await w.struck.wait()
        if has_user:
            await acquire(w.other, lease=await w.other.find_lease(lease.id))
        if ending == "cancellation":
            for call in calls:
                call.cancel()
        errors = await asyncio.gather(*calls, return_exceptions=True)
        assert all(isinstance(one, TimeoutError | asyncio.CancelledError) for one in errors)
        await asyncio.sleep(10)
        said, _ = await told(acquire(w.other, lease=await w.other.lease(600), timeout=0))
        assert said == ("no" if has_user else "ok")

    run(test)


@pytest.mark.parametrize("is_entered", [False, True])
def test_a_block_that_ends_without_a_session_leaves_the_next_users_entry(is_entered):
    async def block(w, lease, outage):
        async with w.mine.group("g").join(1, lease=lease, timeout=1):
            await outage()

    async def test(w):
        async def outage():
            w.simulation.partition("caller", seconds=12)
            await asyncio.sleep(7)

        lease = await w.mine.lease(600)
        if not is_entered:
            await outage()
        assert (await told(block(w, lease, outage)))[0] == ("ok" if is_entered else "no")
        await w.other.group("g").join(1, lease=await w.other.find_lease(lease.id)).obtain()
        await w.mine.counter("reconnected").add()
        assert await w.other.group("g").members()

    run(test)


def test_keep_restores_the_permits_only_if_it_had_no_effect():
    async def test(w):
        semaphore = w.mine.semaphore("s", permits=3)
        grant = await semaphore.acquire(3, lease=await w.mine.lease(600))
        w.simulation.partition("caller", seconds=12)
        await asyncio.sleep(7)
        patient = asyncio.create_task(semaphore.keep(grant, 2))
        assert (await told(semaphore.keep(grant, 1, timeout=1)))[0] == "no"
        assert grant.part == 2
        await patient
        assert grant.part == (await semaphore.describe()).held == 2

    run(test)


@pytest.mark.heavy
@pytest.mark.parametrize("timeout", [1, None])
@pytest.mark.parametrize(("request_key", "held"), [(None, 1), ("k", 3)])
def test_a_lost_keep_is_resent_unless_the_grant_can_have_another_user(request_key, held, timeout):
    async def test(w):
        semaphore = w.mine.semaphore("s", permits=3)
        grant = await semaphore.acquire(3, lease=await w.mine.lease(600), request_key=request_key)
        w.lose("request")
        assert (await told(semaphore.keep(grant, 1, timeout=timeout)))[0] == "maybe"
        await asyncio.sleep(15)
        assert (grant.part, (await semaphore.describe()).held) == (1, held)

    run(test)


def test_a_lost_keep_is_not_resent_without_the_rest_of_its_transaction():
    async def commit(w, semaphore, grant):
        async with w.mine.transaction() as t:
            t.do(semaphore.keep, grant, 1)
            t.do(w.mine.counter("c").add)

    async def test(w):
        semaphore = w.mine.semaphore("s", permits=3)
        grant = await semaphore.acquire(3, lease=await w.mine.lease(600))
        w.lose("request")
        assert (await told(commit(w, semaphore, grant)))[0] == "maybe"
        await asyncio.sleep(15)
        assert (await semaphore.describe()).held == 3

    run(test)


def test_a_later_answer_revives_a_lease_whose_revocation_was_lost():
    async def test(w):
        lease = await w.mine.lease(600)
        w.lose("request")
        assert (await told(lease.revoke(timeout=8)))[0] == "maybe"
        assert not lease.remaining
        await lease.renew()
        lease.check()

    run(test)


def test_a_job_whose_acknowledgement_is_lost_is_logged_by_name():
    async def test(w):
        job = await w.other.queue("q").put("job")
        w.lose("request", 2)
        await w.mine.queue("q").get()
        await asyncio.sleep(6)
        assert w.has_logged(f"job {job} from queue 'q' is not confirmed")

    run(test)
