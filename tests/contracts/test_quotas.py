"""What a refused or throttled client does, on three servers in virtual time."""

import asyncio
from contextlib import AsyncExitStack
from unittest import mock

import pytest

import folkmoot
from folkmoot.client.session.renewal import Credential
from folkmoot.core.protocol.client_frames import hash_secret
from folkmoot.core.replica.serving import session_delivery
from folkmoot.core.replica.serving.handshake import ClientHandshake
from folkmoot.primitives.maps.map_entries import send_all
from folkmoot.testing import simulate


class Site:
    """Clients authenticate by token, and read it from `file` as they would from a token file."""

    def __init__(self, sim, stack):
        self.sim, self.stack, self.file = sim, stack, "here:shop"

    async def open(self):
        cluster = folkmoot.open(self.sim.url)
        cluster.client.core.connector.renewal.follow(lambda: Credential(self.file))
        return await self.stack.enter_async_context(cluster)

    async def admin(self, *command):
        await self.root.client.directory.command(*command)

    async def issue(self, name, token):
        await self.admin("add_token", f"client/{name}", hash_secret(token.encode()), 1 << 33)

    async def burst(self):
        """Use up the rate quota for the next five seconds."""
        other = await self.open()
        await asyncio.sleep(3)  # both clients have moved to the leader
        await self.admin("set_quota", "client/shop", {"rate": 1})
        await asyncio.gather(*(other.map("burst").get("k") for _ in range(6)))


@pytest.fixture
def run(monkeypatch):
    hello = ClientHandshake.hello

    def authenticate(self, connection, body, now):
        connection.identity, connection.needs_token = "client/root", b"here:" in body
        hello(self, connection, body, now)

    monkeypatch.setattr(ClientHandshake, "hello", authenticate)

    def run(story):
        async def main(sim):
            async with AsyncExitStack() as stack, asyncio.timeout(300):
                site = Site(sim, stack)
                site.root = await stack.enter_async_context(folkmoot.open(sim.url))
                await site.issue("shop", site.file)
                shop = await site.open()
                await shop.wait_ready()
                await story(site, shop)

        simulate(main, seed=1)

    return run


async def attempts_in(cluster, seconds):
    before = cluster.client.core.connector.attempts
    await asyncio.sleep(seconds)
    return cluster.client.core.connector.attempts - before


@pytest.mark.heavy
def test_a_client_at_its_session_quota_retries_slowly(run):
    async def story(site, shop):
        await site.admin("set_quota", "client/shop", {"sessions": 1})
        refused = await site.open()
        await asyncio.sleep(4)
        assert await attempts_in(refused, 14) == 2
        assert (await refused.status(timeout=2))["sessions"]
        await shop.close()
        await refused.wait_ready(31)
        site.sim.kill_leader()
        await refused.counter("c").add(timeout=4)

    run(story)


@pytest.mark.heavy
def test_a_denied_client_retries_slowly_until_its_token_changes(run):
    async def story(site, shop):
        await site.admin("revoke_tokens", "client/shop")
        await asyncio.sleep(20)
        assert await attempts_in(shop, 10) <= 3
        for call in (shop.counter("c").add, shop.counter("c").get):
            with pytest.raises(folkmoot.PermissionDenied):
                await call(timeout=0.5)
        await site.issue("shop", "here:new")
        site.file = "here:new"
        assert await shop.counter("c").get(timeout=2) == 0

    run(story)


@pytest.mark.heavy
def test_a_running_client_keeps_the_identity_that_servers_report(run):
    async def story(site, shop):
        await site.issue("billing", "here:billing")
        site.file = "here:billing"
        await site.admin("revoke_tokens", "client/shop")
        await asyncio.sleep(8)
        with pytest.raises(folkmoot.PermissionDenied, match="this client is client/shop"):
            await shop.counter("c").add()
        await site.issue("shop", "here:new")
        site.file = "here:new"
        assert await shop.counter("c").get() == 0

    run(story)


async def schedule(site, shop):
    fired = asyncio.Queue()
    await site.burst()
    running = asyncio.create_task(shop.schedule("s", every=1).run(fired.put))
    await asyncio.sleep(10)
    return running.cancel() and not fired.empty()


async def election(site, shop):
    await site.burst()
    return await shop.election("e").run(lambda _: asyncio.sleep(0, True))


async def batches(site, shop):
    async with shop.map("m").watch().batches() as changes:
        await site.burst()
        with mock.patch.object(session_delivery, "COMPLETE", 0):  # so that the batch needs a read
            await site.root.map("m").set("k", 1)
            return len(await anext(changes)) == 1


async def lagging_watch(site, shop):
    async with shop.map("m").watch(buffer=1) as changes:
        await site.burst()
        for key in "abcdefgh":  # more pages than a second of the quota allows
            await site.root.map("m").set(key, bytes(400_000))
        return len((await anext(changes)).snapshot) == 8


async def lagging_subscription(site, shop):
    async with shop.topic("t").subscribe(buffer=1) as messages:
        await site.burst()
        for number in range(3):
            await site.root.topic("t").publish(number)
        return [(await anext(messages)).value for _ in range(3)] == [0, 1, 2]


@pytest.mark.heavy
@pytest.mark.parametrize("work", [schedule, election, batches, lagging_watch, lagging_subscription])
def test_a_rate_quota_slows_long_running_work_and_never_ends_it(run, work):
    async def story(site, shop):
        began = site.sim.time
        assert await work(site, shop)
        assert site.sim.time - began > 7

    run(story)


@pytest.mark.heavy
def test_an_import_leaves_no_long_debt_to_its_identity(run):
    async def story(site, shop):
        await site.admin("set_quota", "client/shop", {"rate": 20})
        writes = [("set", str(key), b"") for key in range(200)]
        await send_all(shop.client.resource("m", "map"), writes, None)
        await asyncio.sleep(3)
        assert len(await shop.map("m").keys()) == 200

    run(story)


def test_a_single_call_over_the_rate_quota_raises(run):
    async def story(site, shop):
        await site.burst()
        values = shop.map("m")
        for call in (
            lambda: values.set("k", 1),
            lambda: values.get_many(["a", "b"]),
            values.items,
            values.watch(key="k").__aenter__,
            shop.lock("l").acquire,
        ):
            with pytest.raises(folkmoot.LimitExceeded, match="operations a second"):
                await call()

    run(story)
