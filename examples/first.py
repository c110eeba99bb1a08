"""A lock in this process, to check an installation.

python examples/first.py
"""

import anyio

import folkmoot


async def main() -> None:
    async with (
        folkmoot.open("memory://") as cluster,  # in this process: nothing to start
        cluster.lock("nightly").hold(timeout=5) as held,
    ):
        print("only I run this; fencing token", held.token)


anyio.run(main)
