"""The manual's quotas protect one team from the ordinary bugs of another."""

import asyncio
import itertools
import re
from contextlib import AsyncExitStack, suppress
from pathlib import Path

import anyio
import pytest

import folkmoot.sync
from folkmoot.client.deadline import QuotaRetry
from folkmoot.settings import certificates
from tests.support.asyncio_only import anyio_backend  # noqa: F401
from tests.support.cli.runner import cli
from tests.support.servers import ready_cluster

MANUAL = (Path(__file__).parents[3] / "docs/access.md").read_text("utf-8")
EXAMPLE = re.search(r"## Quotas.*?```sh\n(.*?)```", MANUAL, re.DOTALL)[1].replace("\\\n", "")
LIMITS = folkmoot.LimitsConfig()
LARGEST = bytes(LIMITS.value_bytes_max - 5)


class Neighbour:
    """The bugs of the team `billing`. Each returns the error that stops it."""

    def __init__(self, connect, cluster, stack):
        self.connect, self.cluster, self.stack = connect, cluster, stack
        self.leaked = []

    async def leak(self, make, at_once=50):
        numbers = itertools.count()

        async def repeat():
            while (number := next(numbers)) < 20_000:
                name, retry = f"billing/{number}", QuotaRetry(self.cluster.client)
                self.leaked.append(await retry.run(lambda name=name: make(name)))

        return (await asyncio.gather(*(repeat() for _ in range(at_once)), return_exceptions=True))[
            0
        ]

    async def sessions(self):
        for _ in range(150):
            self.leaked.append(client := await self.stack.enter_async_context(self.connect()))
            with suppress(folkmoot.OperationTimeout):
                await client.wait_ready(0.02)
        await anyio.sleep(3)
        for client in reversed(self.leaked):  # on a slow host, they connect late and in any order
            try:
                await client.wait_ready(1)
            except folkmoot.OperationTimeout as error:
                if "quota" in str(error):
                    return error
        return None

    async def leases(self):
        return await self.leak(lambda _: self.cluster.lease(3600))

    async def resources(self):
        return await self.leak(lambda name: self.cluster.counter(name).add())

    async def locks(self):
        return await self.leak(lambda name: self.cluster.lock(name).acquire())

    async def watches(self):
        return await self.leak(
            lambda key: self.cluster.map("billing/m").watch(key=key).__aenter__()
        )

    async def data(self):
        return await self.leak(lambda key: self.cluster.map("billing/m").set(key, LARGEST), 1)

    async def jobs(self):
        orders = self.cluster.queue("shop/orders")
        return await self.leak(lambda _: orders.put(LARGEST), 1)

    async def hot_loop(self):
        counter, errors = self.cluster.counter("billing/c"), set()
        end = anyio.current_time() + 6  # longer than the other team's session timeout
        at_once = 100
        while not errors or anyio.current_time() < end:
            assert at_once < 10_000, "the rate quota has refused nothing"
            calls = [call() for call in (counter.add, counter.get) * at_once]
            results = await asyncio.gather(*calls, return_exceptions=True)
            errors.update(str(one) for one in results if isinstance(one, Exception))
            if anyio.current_time() >= end:
                at_once *= 2  # a slow host needs larger bursts to reach the quota
        return errors

    async def largest_request(self):
        value, values = bytes(LIMITS.frame_bytes_max // 1000 - 75), self.cluster.map("billing/m")
        return await self.leak(
            lambda name: values.set_many({f"{name}/{key}": value for key in range(1000)}), 1
        )


BUGS = {
    "sessions": r"quota of \d+ sessions",
    "leases": r"quota of \d+ leases",
    "resources": r"quota of \d+ resources",
    "locks": r"quota of \d+ resources",
    "watches": r"quota of \d+ watches",
    "data": r"quota of \d+ bytes",
    "jobs": r"full \(size=",
    "hot_loop": "operations a second",
    "largest_request": r"quota of \d+ bytes",
}


@pytest.fixture
def servers():
    with ready_cluster(nodes=1, tls=True) as found:
        rules = [f"access allow {team} {team} write lock" for team in ("billing", "shop")]
        for line in (*rules, "access on", *re.findall(r"(?m)^folkmoot ([^#\n]*)", EXAMPLE)):
            cli(line, url=found.url)
        yield found


@pytest.mark.rotating
@pytest.mark.parametrize("bug", BUGS)
async def test_the_other_team_keeps_its_locks_and_can_connect(servers, bug):
    billing, shop = (
        certificates.issue(servers.directory / "certs", "client", team)[0]
        for team in ("billing", "shop")
    )

    def connect(team=billing):
        return folkmoot.open(servers.url, tls=team)

    async with connect(shop) as first, first.lock("shop/l") as held, AsyncExitStack() as stack:
        await first.queue("shop/orders").put(b"shop is now charged for this queue")
        neighbour = Neighbour(connect, await stack.enter_async_context(connect()), stack)
        assert re.search(BUGS[bug], str(await getattr(neighbour, bug)()))
        async with connect(shop) as second, second.map("shop/m").watch():
            await second.lease(10, timeout=30)
            await second.map("shop/m").set("key", LARGEST, fence=held)
