"""A typed program with a custom proxy. It is run and type-checked; an unused ignore is an error."""

# pyright: reportUnnecessaryTypeIgnoreComment=true
from collections.abc import AsyncGenerator, AsyncIterator, Mapping
from contextlib import asynccontextmanager
from typing import Any, Unpack, assert_type

import folkmoot
from folkmoot import kit, sync


class PoolMachine(kit.SharedMachine):
    type_name = "test.pool"

    def __init__(self, config: Mapping[str, Any]) -> None:
        super().__init__(config, size=10)

    @kit.command
    def reserve(self, context: kit.Context, request: kit.Request, timeout_ms: int | None) -> int:
        return self.claim(context, request, timeout_ms, 1)

    @kit.command
    def double(self, context: kit.Context, number: int) -> int:
        return 2 * number


class Pool(kit.Shared):
    _words = kit.held_words("pool", is_exclusive=False)

    async def double(self, number: int, **options: Unpack[kit.WriteOptions]) -> int:
        return await self._write(PoolMachine.double, number, **options)

    def hold(self) -> kit.Guarded[kit.Grant]:
        return self._hold(PoolMachine.reserve, None)

    @kit.acquires
    async def acquire(self) -> kit.Grant:
        return await self._obtain(PoolMachine.reserve, None)

    async def numbers(self) -> AsyncIterator[int]:
        yield await self.double(1)

    @asynccontextmanager
    async def token(self) -> AsyncGenerator[int, None]:
        async with self.hold() as held:
            yield held.token

    def title(self) -> str:
        return self.name.title()


class NamedPool(Pool):
    def __init__(self, cluster: folkmoot.Cluster, name: str) -> None:
        super().__init__(cluster.resource(PoolMachine, name))


def main() -> None:
    with sync.open("memory://", machines=[PoolMachine]) as cluster:
        pool = sync.Blocking(Pool, cluster.resource(PoolMachine, "p"))
        with pool.call(Pool.watch) as changes, pool.call(Pool.hold) as held:
            assert isinstance(assert_type(held, sync.Grant), sync.Grant)
            assert assert_type(pool.call(Pool.double, 2, fence=held, timeout=5), int) == 4
            assert changes.get(timeout=5).revision == held.token
        assert_type(pool.call(Pool.acquire), sync.Grant).release()
        assert pool.call(Pool.describe).held == 0
        assert assert_type(list(pool.call(Pool.numbers)), list[int]) == [2]
        with pool.call(Pool.token) as token:
            assert assert_type(token, int) > held.token
        assert assert_type(sync.Blocking(NamedPool, cluster, "q").call(Pool.title), str) == "Q"


def mistakes(cluster: sync.Cluster, pool: sync.Blocking[Pool]) -> None:
    pool.call(Pool.double, "2")  # type: ignore[call-overload]
    sync.Blocking(NamedPool, cluster, 5)  # type: ignore[call-overload]
