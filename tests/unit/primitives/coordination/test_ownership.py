"""`Membership.own()`, `share()` and rejoining under a name, through the async API."""

import asyncio
from collections import Counter, defaultdict
from contextlib import asynccontextmanager

import anyio
import pytest

import folkmoot
from folkmoot.primitives.coordination._assignment import Assignment
from folkmoot.testing import simulate
from tests.support.primitives.leases import lose_session, simulated
from tests.support.sampling import scaled

pytestmark = pytest.mark.slow

SHARDS = [f"shard-{number}" for number in range(12)]


class Site:
    """Simulated members, and a record of the functions that they run."""

    def __init__(self, sim, failure_rate=0.0):
        self.sim, self.failure_rate = sim, failure_rate
        self.running, self.tokens = defaultdict(set), defaultdict(list)
        self.processes, self.handles, self.overlaps = {}, {}, []

    def start(self, name, shards=SHARDS):
        self.processes[name] = self.sim.start(self.member, name, shards, name=name)

    async def member(self, name, shards):
        async def serve(shard, term):
            if others := [one for one in self.running[shard] if self.is_awake(one)]:
                self.overlaps.append((self.sim.time, shard, name, others))
            self.running[shard].add(name)
            self.tokens[shard].append(term.token)
            try:
                if self.sim.random.random() < self.failure_rate:
                    await anyio.sleep(self.sim.random.uniform(0, 3))
                    raise ValueError("a mistake")
                await anyio.sleep_forever()
            finally:
                self.running[shard].discard(name)

        async with (
            folkmoot.open() as cluster,
            cluster.group("g").join(None, name=name) as me,
            me.own(shards, serve) as self.handles[name],
        ):
            await self.handles[name].wait()

    def is_awake(self, name):
        return not (self.processes[name].pauses or self.processes[name].is_killed)

    @property
    def shares(self):
        found = defaultdict(list)
        for shard, names in sorted(self.running.items()):
            for name in filter(self.is_awake, names):
                found[name].append(shard)
        return found

    @property
    def served(self):
        return sorted(shard for share in self.shares.values() for shard in share)


def assigned(names, shards=SHARDS):
    return Assignment(sorted(names), shards).finish()


def in_site(test):
    def run():
        async def main(sim):
            await test(sim, site := Site(sim))
            assert not site.overlaps

        simulate(main, seed=1)

    return run


@asynccontextmanager
async def owning(cluster, name, function, shards=SHARDS, **options):
    async with (
        cluster.group("g").join(None, name=name, **options) as me,
        me.own(shards, function) as ownership,
    ):
        await anyio.sleep(1)
        yield ownership


def keep(shard, term):
    """Return at once, which keeps the shard."""


@in_site
async def test_shards_move_as_assign_moves_them_without_a_timeout(sim, site):
    site.start("a")
    site.start("b")
    await sim.sleep(3)
    before, after = assigned("ab"), assigned("abc")
    assert site.shares == before
    starts = {shard: len(tokens) for shard, tokens in site.tokens.items()}
    site.start("c")
    await sim.sleep(0.4)
    assert site.shares == after
    assert {name: handle.owned for name, handle in site.handles.items()} == after
    stayed = [shard for name in "ab" for shard in before[name] if shard in after[name]]
    assert stayed
    assert [len(site.tokens[one]) for one in stayed] == [starts[one] for one in stayed]
    site.processes["a"].task.cancel()
    await sim.sleep(0.4)
    assert site.shares == assigned("bc")


@in_site
async def test_cut_off_member_stops_and_every_shard_runs_after_an_outage(sim, site):
    site.start("a")
    site.start("b")
    await sim.sleep(3)
    sim.partition("a", seconds=20)
    await sim.sleep(10)
    assert (site.shares, site.handles["a"].owned) == (assigned("b"), [])
    await sim.sleep(20)
    sim.lose_quorum(8)
    await sim.sleep(7)
    assert site.served == []
    await sim.sleep(20)
    assert site.shares == assigned("ab")


@in_site
async def test_every_listed_shard_has_an_owner_while_the_sets_differ(sim, site):
    sets = {"a": SHARDS[:8], "b": SHARDS[:8], "c": SHARDS[3:]}
    covered = {shard for name, shards in sets.items() for shard in assigned(sets, shards)[name]}
    assert set(SHARDS[3:8]) - covered, "the shares alone would miss a shard that all list"
    for name, shards in sets.items():
        site.start(name, shards)
    await sim.sleep(5)
    assert site.served == sorted(SHARDS)
    assert all(set(share) <= set(sets[name]) for name, share in site.shares.items())
    starts = sum(map(len, site.tokens.values()))
    await sim.sleep(30)
    assert sum(map(len, site.tokens.values())) == starts
    for handle in site.handles.values():
        await handle.replace(SHARDS[1:])
    await sim.sleep(3)
    assert site.shares == assigned("abc", SHARDS[1:])


@in_site
async def test_a_thousand_shards_settle_within_ten_seconds(sim, site):
    shards, names = [f"shard-{number}" for number in range(1000)], "abcdefghij"
    for name in names:
        site.start(name, shards)
    await sim.sleep(10)
    assert site.shares == assigned(names, shards)
    sim.kill("a")
    await sim.sleep(10)
    assert site.shares == assigned(names[1:], shards)


@pytest.mark.parametrize("seed", range(scaled(4, 200)))
def test_no_two_owners_and_no_dead_shard_under_random_faults(seed):
    async def main(sim):
        site = Site(sim, failure_rate=0.2)
        sets = {name: sim.random.sample(SHARDS, sim.random.choice([9, 12, 12])) for name in "abcd"}
        for name, shards in sets.items():
            site.start(name, shards)
        await sim.sleep(3)
        sim.disturb(50)
        for _ in range(3):
            await sim.sleep(sim.random.uniform(5, 15))
            if site.is_awake(name := sim.random.choice("abcd")):
                sets[name] = sim.random.sample(SHARDS, sim.random.choice([9, 12]))
                await site.handles[name].replace(sets[name])
        await sim.sleep(55 - sim.time)
        site.failure_rate, listed = 0, sorted(set().union(*sets.values()))
        calm_s = 0  # a member that is still cut off or paused can hide a dead shard
        while calm_s < 10:
            await sim.sleep(1)
            is_calm = all(map(site.is_awake, sets)) and not sim._network.apart
            calm_s = calm_s + 1 if is_calm and site.served == listed else 0
            assert sim.time < 120, (site.shares, sets)
        assert not site.overlaps
        assert all(set(share) <= set(sets[name]) for name, share in site.shares.items())

    simulate(main, seed=seed)


@simulated
async def test_member_that_owns_nothing_leaves_no_shard_without_an_owner(sim, a, b):
    async with owning(a, "a", keep) as first, b.group("g").join(None, name="b") as me:
        await anyio.sleep(2)
        assert first.owned == sorted(SHARDS)
        async with me.own(SHARDS, keep) as second:
            await anyio.sleep(2)
            assert {"a": first.owned, "b": second.owned} == assigned("ab")
        await anyio.sleep(2)
        assert (first.owned, second.owned) == (sorted(SHARDS), [])


@simulated
async def test_new_owner_waits_for_a_slow_function_and_the_old_term_is_fenced(sim, a, b):
    terms, may_stop = {}, anyio.Event()

    async def resist(shard, term):
        terms[shard] = term
        with anyio.CancelScope(shield=True):
            if shard == stuck:
                await may_stop.wait()

    stuck, *others = assigned("ab")["b"]
    async with owning(a, "a", resist), owning(b, "b", keep) as second:
        await anyio.sleep(20)
        assert second.owned == others
        may_stop.set()
        await anyio.sleep(0.2)
        assert second.owned == [stuck, *others]
        assert (await b.election(f"g/shards/{stuck}").leader()).value == "b"
        with pytest.raises(folkmoot.Fenced):
            await a.map("m").set("k", 1, fence=terms[stuck])


@simulated
async def test_function_that_raises_starts_again_and_one_that_returns_does_not(sim, a, b):
    calls = Counter()

    def fail_twice(shard, term):
        calls[shard] += 1
        if shard == "bad" and calls[shard] < 3:
            raise ValueError("a mistake")

    async with owning(a, "a", fail_twice, ["bad", "good"]) as ownership:
        assert calls["bad"] < 3
        await anyio.sleep(30)
        assert (calls, ownership.owned) == ({"bad": 3, "good": 1}, ["bad", "good"])


@pytest.mark.parametrize("name", ["g/shards/shard-0", "g/shards"])
@simulated
async def test_deleted_election_is_created_again(sim, a, b, name):
    async with owning(a, "a", keep) as ownership:
        assert await b.delete(name)
        await anyio.sleep(3)
        assert (ownership.owned, ownership.error) == (sorted(SHARDS), None)
        assert await b.election(name).leader()


@simulated
async def test_deleting_the_group_ends_the_ownership(sim, a, b):
    async with owning(a, "a", keep) as ownership:
        assert not await ownership.wait(timeout=1)
        await b.delete("g")
        with pytest.raises(folkmoot.ResourceDeleted):
            await ownership.wait(timeout=5)
        assert await b.election("g/shards/shard-0").leader() is None


@simulated
async def test_leaving_the_group_ends_the_ownership_and_closes_its_elections(sim, a, b):
    async with a.group("g").join(None) as me:
        ownership = await me.own(SHARDS, keep).start()
        await anyio.sleep(1)
        assert ownership.owned
    assert await ownership.wait(timeout=1)
    assert (ownership.owned, await b.election("g/shards/shard-0").leader()) == ([], None)
    with pytest.raises(folkmoot.UsageError, match="has left"):
        me.own(SHARDS, keep)


@simulated
async def test_closing_the_cluster_stops_the_functions_and_ends_the_ownership(sim, a, b):
    stopped = []

    async def serve(shard, term):
        try:
            await anyio.sleep_forever()
        finally:
            stopped.append(shard)

    async with owning(a, "a", serve) as ownership:
        await a.close()
        assert (sorted(stopped), await ownership.wait(timeout=1)) == (sorted(SHARDS), True)
        assert await b.election("g/shards/shard-0").leader() is None


@simulated
async def test_function_can_close_its_ownership(sim, a, b):
    async def close(shard, term):
        await ownership.close()

    async with a.group("g").join(None) as me, me.own(SHARDS, close) as ownership:
        assert await ownership.wait(timeout=5)


@simulated
async def test_member_of_a_lease_owns_its_shards_until_the_lease_ends(sim, a, b):
    lease = await a.lease(60)
    async with owning(a, "a", keep, lease=lease) as ownership:
        await lose_session(b, a)
        await anyio.sleep(a.client.config.session_timeout_s + 1)
        assert ownership.owned == sorted(SHARDS)
        await lease.revoke()
        with pytest.raises(folkmoot.LeaseLost):
            await ownership.wait(timeout=5)
        assert ownership.owned == []


@simulated
async def test_shards_survive_a_hand_over(sim, a, b):
    async with owning(a, "a", keep), a.hand_over() as offer:
        pass
    assert "g/shards/shard-0" in await b.take_over(offer)
    async with owning(b, "a", keep) as ownership:
        assert ownership.owned == sorted(SHARDS)


@simulated
async def test_bad_arguments_are_refused_and_change_nothing(sim, a, b):
    async with a.group("g").join(None) as me, me.own(["s"], keep) as ownership:
        for shards, error, text in [
            ("shard", folkmoot.UsageError, "not a collection"),
            (16, folkmoot.UsageError, "not a collection"),
            (range(16), folkmoot.UsageError, "non-empty string"),
            ([""], folkmoot.UsageError, "non-empty string"),
            (["x" * 510], folkmoot.TooLarge, "name"),
            (iter(lambda: "endless", None), folkmoot.LimitExceeded, "fewer"),
        ]:
            with pytest.raises(error, match=text):
                me.own(shards, keep)
            with pytest.raises(error, match=text):
                await ownership.replace(shards)
        for function, text in [(None, "not callable"), (lambda term: 0, "a shard and its term")]:
            with pytest.raises(folkmoot.UsageError, match=text):
                me.own(["s"], function)
        with pytest.warns(RuntimeWarning, match="never started"):
            me.own(["s"], keep)
        await anyio.sleep(1)
        assert ownership.owned == ["s"]


@simulated
async def test_share_returns_nothing_once_the_session_may_have_ended(sim, a, b):
    async with a.group("g").join(None) as me:
        assert await me.share(["k"]) == ["k"]
        sim.partition("app", seconds=30)
        for limit_s in (a.client.config.session_timeout_s, 0.1):  # during a request, and before one
            with anyio.fail_after(limit_s):
                assert await me.share(["k"]) == []


@in_site
async def test_killed_member_can_restart_under_its_name(sim, site):
    site.start("a")
    await sim.sleep(3)
    sim.kill("a")
    site.processes["a"] = sim.start(site.member, "a", SHARDS, name="restarted")
    site.running.clear()
    await sim.sleep(10)
    assert site.shares == assigned("a")


@simulated
async def test_name_of_a_live_member_is_refused_after_two_session_timeouts(sim, a, b):
    async with a.group("g").join(None, name="n"):
        for options, waited_s in ({}, 2 * b.client.config.session_timeout_s), ({"timeout": 0}, 0):
            began = asyncio.get_running_loop().time()
            with pytest.raises(folkmoot.ConditionFailed, match="'n' is in use"):
                await b.group("g").join(None, name="n", **options).obtain()
            assert asyncio.get_running_loop().time() - began == pytest.approx(waited_s, abs=0.5)
