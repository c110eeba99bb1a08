"""Clients that use one resource with different codecs."""

import ast

import anyio

import folkmoot
from folkmoot.testing import simulate


def two_clients(program):
    """Run a test in virtual time with the clients `app` and `other`."""

    async def main(simulation):
        async with folkmoot.open() as app, folkmoot.open() as other:
            with anyio.fail_after(60):
                await program(app, other)

    def test():
        simulate(main, seed=1)

    return test


async def stored(cluster, name):
    return dict(await cluster.map(name, codec="bytes").items())


class Literals:
    def encode(self, value):
        return repr(value).encode()

    def decode(self, data):
        return ast.literal_eval(data.decode())


async def in_one_tick(*calls):
    """Run the coroutines concurrently, started in order. Return each result or `FolkmootError`."""
    results, pending = [None] * len(calls), enumerate(calls)

    async def run():
        position, call = next(pending)
        try:
            results[position] = await call
        except folkmoot.FolkmootError as error:
            results[position] = error

    async with anyio.create_task_group() as tasks:
        for _ in calls:
            tasks.start_soon(run)
    return results
