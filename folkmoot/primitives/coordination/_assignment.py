"""Distributes keys among the members of a group, by rendezvous hashing.

A key goes to the member with the highest hash of its name and the key, among those whose share is
not yet full. Clients of all releases must compute the same result.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from hashlib import blake2b

from anyio.lowlevel import checkpoint

_UNINTERRUPTED_WEIGHTS = 1_000_000
"""Up to this many pairs of key and member, `assign` does not yield, so calls return in order."""
_STEP_WEIGHTS = 8192
"""How many pairs a larger call weighs before it lets the event loop send heartbeats."""


class Assignment:
    """One computation of the members' shares. They are complete once `steps()` is exhausted."""

    def __init__(self, names: list[str], keys: Iterable[str]) -> None:
        self.shares: dict[str, list[str]] = {name: [] for name in names}
        self._keys = sorted(set(keys)) if names else []
        self.is_large = len(self._keys) * len(names) > _UNINTERRUPTED_WEIGHTS

    def steps(self) -> Iterator[None]:
        """Fill `shares`, and yield before each step of the work."""
        shares = self.shares
        if not shares:
            return
        least, rest = divmod(len(self._keys), len(shares))
        step = max(1, _STEP_WEIGHTS // len(shares))
        free = {name: blake2b(f"{name}\0".encode(), digest_size=8) for name in shares}
        for number, key in enumerate(self._keys):
            if number % step == 0:
                yield
            name = _heaviest(free, key)
            shares[name].append(key)
            if len(shares[name]) == least + (rest > 0):
                del free[name]
                rest -= 1
                if rest == 0:  # all of the larger shares are taken
                    free = {one: its for one, its in free.items() if len(shares[one]) < least}

    def finish(self) -> dict[str, list[str]]:
        """Return the shares, computed without a pause."""
        for _ in self.steps():
            pass
        return self.shares

    async def finish_in_steps(self) -> dict[str, list[str]]:
        """Return the shares. A large computation lets other tasks run between its steps."""
        for _ in self.steps():
            if self.is_large:
                await checkpoint()
        return self.shares


def _heaviest(members: dict[str, blake2b], key: str) -> str:
    """Return the first member whose hash is the highest once it also covers the key."""
    if isinstance(key, str):
        key = str.__str__(key)  # an enum member would format as its name
    data, best, highest = f"{key}".encode(), "", b""
    for name, start in members.items():
        weight = start.copy()
        weight.update(data)
        if (digest := weight.digest()) > highest:
            best, highest = name, digest
    return best
