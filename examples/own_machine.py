"""A custom primitive: a token bucket that limits the combined rate of many processes.

    python examples/own_machine.py

A state machine is a plain class. Its `@command` methods change the state, and run on every server
in log order. Its `@query` methods only read. As with the built-in primitives, the servers register
the class, clients open a resource by name, and a small proxy provides a typed API.

A machine must never read a clock, or the servers would disagree. It uses `context.time`, the log
time in milliseconds, which does not advance while there is no leader.

This example embeds a server with a temporary directory, and ignores FOLKMOOT_URL. Separate servers
must register the class too, as with `Node(config, machines=[TokenBucket])`.
"""

import tempfile
from collections.abc import Mapping
from typing import Any

import anyio

import folkmoot


class TokenBucket(folkmoot.Machine):
    """A bucket that starts with its maximum of `burst` tokens, and refills at `per_second`.

    The level is an integer, in thousandths of a token, so every server computes the same value.
    """

    type_name = "example.token_bucket"

    def __init__(self, config: Mapping[str, Any]) -> None:
        match config:
            case {"per_second": int(per_second), "burst": int(burst)} if min(per_second, burst) > 0:
                self._per_second, self._full = per_second, burst * 1000
            case _:
                raise folkmoot.ConfigError(f"per_second and burst above 0 are needed: {config}")
        self._level = self._full
        self._filled_at = 0
        self._taken = 0

    @folkmoot.command
    def take(self, context: folkmoot.Context, tokens: int) -> int:
        """Take tokens and return 0. If there are too few, return the milliseconds to wait."""
        if not 0 < tokens * 1000 <= self._full:  # validate before changing any state
            raise folkmoot.LimitExceeded(f"{tokens} tokens: 1 to {self._full // 1000} can be taken")
        missing = tokens * 1000 - self._level_at(context.time)
        if missing > 0:
            return -(-missing // self._per_second)  # rounded up
        context.accept()  # after this, the command may change state but must not fail
        self._level, self._filled_at = -missing, context.time
        self._taken += tokens
        return 0

    @folkmoot.query
    def taken(self, context: folkmoot.QueryContext) -> int:
        """Return the total number of tokens taken."""
        return self._taken

    def snapshot(self) -> list[int]:
        """Return the whole state. The server stores the configuration separately."""
        return [self._level, self._filled_at, self._taken]

    def restore(self, data: list[int]) -> None:
        """Restore the state that `snapshot` returned."""
        self._level, self._filled_at, self._taken = data

    def _level_at(self, time: int) -> int:
        return min(self._full, self._level + (time - self._filled_at) * self._per_second)


class RateLimiter:
    """The proxy through which applications use a `TokenBucket`."""

    def __init__(self, cluster: folkmoot.Cluster, name: str, *, per_second: int, burst: int):
        config = {"per_second": per_second, "burst": burst}
        self._bucket = cluster.resource(TokenBucket, name, config)

    async def try_take(self, tokens: int = 1, *, timeout: float | None = None) -> float:
        """Take tokens and return 0.0. If there are too few, return the seconds to wait."""
        wait_ms = await self._bucket.command(TokenBucket.take, tokens, timeout=timeout)
        return wait_ms / 1000

    async def take(self, tokens: int = 1) -> None:
        """Wait until there are enough tokens, and take them."""
        while True:
            wait = await self.try_take(tokens)
            if not wait:
                return
            await anyio.sleep(wait)

    async def taken(self) -> int:
        """Return the total number of tokens taken."""
        taken, _ = await self._bucket.query(TokenBucket.taken)
        return taken


async def send_mails(limiter: RateLimiter, name: str) -> None:
    for number in range(4):
        await limiter.take()
        print(f"{name} sends mail {number}")


async def main() -> None:
    with tempfile.TemporaryDirectory() as directory:
        async with folkmoot.open(directory, machines=[TokenBucket]) as cluster:
            limiter = RateLimiter(cluster, "mails", per_second=20, burst=3)
            started = anyio.current_time()
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(send_mails, limiter, "worker-1")
                tasks.start_soon(send_mails, limiter, "worker-2")
            print(f"8 mails took {anyio.current_time() - started:.2f} s")
            try:
                await limiter.try_take(100)
            except folkmoot.LimitExceeded as error:
                print(f"refused: {error}")
        # Reopen the directory. The server rebuilds the bucket's state from the log.
        async with folkmoot.open(directory, machines=[TokenBucket]) as cluster:
            limiter = RateLimiter(cluster, "mails", per_second=20, burst=3)
            print(f"after a restart {await limiter.taken()} tokens are known to be taken")


if __name__ == "__main__":
    anyio.run(main)
