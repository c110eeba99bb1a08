"""A lock and a counter that processes share. Run it in two terminals at once.

python examples/first.py
"""

import anyio

import folkmoot


async def main() -> None:
    async with folkmoot.open("shared://./data") as cluster:  # no server to set up
        print("waiting for the lock")
        async with cluster.lock("nightly").hold():
            print("run", await cluster.counter("runs").add(1), "has the lock")
            await anyio.sleep(5)


anyio.run(main)
