"""Watch a map, and react to each change, deletion and expiry.

    python examples/react.py                                 in memory
    FOLKMOOT_URL=folkmoot://a,b,c python examples/react.py   against a cluster

With FOLKMOOT_URL set, you can also listen until Ctrl-C, while you run `folkmoot set flags dark-mode
on` or `folkmoot del flags dark-mode` in another terminal:

    python examples/react.py listen

A watch delivers each change once, in order. If it cannot, as after a lost session or when the
reader falls too far behind, it delivers a `Resync` with the map's current contents.
`watch(initial=True)` also starts with a `Resync`, so the same code loads the initial state.

If you need only the current values, use a cached view instead, as feature_flags.py does.
"""

import os
import sys
from collections.abc import Mapping
from contextlib import suppress

import anyio

import folkmoot


class Flags:
    """A local copy of the flags, which can be read without a request to the cluster."""

    def __init__(self) -> None:
        self.revision = 0
        self._values: Mapping[str, str] = {}
        self._changed = anyio.Event()

    def __getitem__(self, name: str) -> bool:
        return self._values.get(name) == "on"

    async def reached(self, revision: int) -> None:
        """Wait until the local copy has reached `revision`."""
        while self.revision < revision:
            await self._changed.wait()

    async def follow(self, cluster: folkmoot.Cluster) -> None:
        """Apply the map's changes to the local copy until cancelled."""
        async with cluster.map("flags", str).watch(initial=True) as changes:
            async for change in changes:
                match change:
                    case folkmoot.Resync(snapshot, revision):
                        self._values = dict(snapshot)
                        print(f"revision {revision}: the flags are {self._values}")
                    case folkmoot.Changed(key, value, old, revision):
                        self._values = {**self._values, key: value}
                        print(f"revision {revision}: {key} is {value}, was {old or 'unset'}")
                    case folkmoot.Deleted(key, _, reason, revision):
                        self._values = {k: v for k, v in self._values.items() if k != key}
                        print(f"revision {revision}: {key} was {reason}")
                self.revision = change.revision
                self._changed.set()
                self._changed = anyio.Event()


async def main() -> None:
    url = os.environ.get("FOLKMOOT_URL", "memory://")
    async with folkmoot.open(url) as cluster, anyio.create_task_group() as tasks:
        shared, flags = cluster.map("flags", str), Flags()
        revision = await shared.set("dark-mode", "off")
        tasks.start_soon(flags.follow, cluster)
        await flags.reached(revision)
        await shared.set("dark-mode", "on")
        revision = await shared.set("sale", "on", ttl=0.3)
        await flags.reached(revision)
        print("dark mode is", "on" if flags["dark-mode"] else "off")
        await flags.reached(revision + 1)  # the next change is the expiry of "sale"
        print("the sale is", "on" if flags["sale"] else "over")
        tasks.cancel_scope.cancel()


async def listen() -> None:
    async with folkmoot.open() as cluster:
        await Flags().follow(cluster)


if __name__ == "__main__":
    with suppress(KeyboardInterrupt):
        anyio.run(listen if sys.argv[1:] == ["listen"] else main)
