"""Hand leadership over to a replacement process during a restart.

    FOLKMOOT_URL=shared://./data python examples/restart.py

Stop the program with SIGTERM or Ctrl-C, and start it again within 30 seconds. No other candidate is
elected in between.
"""

import os
import signal

import anyio

import folkmoot

OFFER = anyio.Path(os.environ.get("OFFER_FILE", "offer"))
"""The file that passes the offer to the next process. Its directory must survive the restart."""


async def lead(cluster: folkmoot.Cluster) -> None:
    async with cluster.election("scheduler").lead(value=os.getpid()) as term:
        print("leads; fencing token", term.token, flush=True)
        await anyio.sleep_forever()  # the leader's work goes here


async def main() -> None:
    async with folkmoot.open() as cluster, anyio.create_task_group() as tasks:
        if await OFFER.exists():
            print("takes over", await cluster.take_over(await OFFER.read_text()))
            await OFFER.unlink()
        with anyio.open_signal_receiver(signal.SIGTERM, signal.SIGINT) as signals:
            tasks.start_soon(lead, cluster)
            async for _ in signals:
                async with cluster.hand_over() as offer:
                    await write(offer)
                    tasks.cancel_scope.cancel()  # the program ends


async def write(offer: str) -> None:
    """Save the offer atomically. It is a secret, so only the file's owner may read it."""
    temporary = OFFER.with_name(f"{OFFER.name}.new")
    await temporary.touch(mode=0o600)
    await temporary.write_text(offer)
    await temporary.replace(OFFER)


if __name__ == "__main__":
    anyio.run(main)
