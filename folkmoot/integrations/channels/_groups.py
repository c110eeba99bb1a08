"""The groups of this process's channels, and the routes that bring their messages here.

A route is a key that the session owns, so it disappears with the process. The memberships in
memory are authoritative, and `repair()` makes the routes match them after any failure.
"""

from __future__ import annotations

import asyncio
from itertools import takewhile
from weakref import WeakValueDictionary

from folkmoot.integrations._bridge import unix_time
from folkmoot.integrations.channels._store import Store, for_each, shard_of


class Groups:
    """Memberships and their routes, in the cluster's loop."""

    def __init__(self, store: Store, process: str) -> None:
        self._store, self._process = store, process
        self._members: dict[str, dict[str, float]] = {}
        """Each group's channels with their deadlines, earliest first."""
        self._routes: dict[str, bool] = {}
        """The groups that may have a route in the cluster. True means that it is known to exist."""
        self._lost_sessions = 0
        self._locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()

    def add(self, group: str, channel: str) -> None:
        self.discard(group, channel)
        self._members.setdefault(group, {})[channel] = (
            unix_time() + self._store.settings.group_expiry_s
        )

    def discard(self, group: str, channel: str) -> None:
        if (members := self._members.get(group)) is not None:
            members.pop(channel, None)
            if not members:
                del self._members[group]

    def clear(self) -> None:
        self._members.clear()
        self._routes.update(dict.fromkeys(self._routes, False))

    def members(self, group: str) -> dict[str, float]:
        """Return a group's channels, after removing those that have expired."""
        members, time = self._members.get(group, {}), unix_time()
        for channel in list(takewhile(lambda channel: members[channel] <= time, members)):
            self.discard(group, channel)
        return members

    def note_lost_session(self) -> None:
        # Switch to new route keys, because the lost session may still own the old ones.
        self._lost_sessions += 1
        self._routes = {}

    async def update(self, group: str) -> None:
        """Create or delete a group's route, if necessary."""
        async with self._locks.setdefault(group, asyncio.Lock()):
            while self._is_outdated(group):
                routes = self._routes  # replaced if the session is lost during the write
                routes[group] = False
                if group in self._members:
                    await self._store.routes(group).set(self._key(group), True, owned=True)
                    routes[group] = True
                else:
                    await self._store.routes(group).delete(self._key(group))
                    del routes[group]

    async def repair(self) -> None:
        """Expire memberships, and update all routes."""
        samples = {shard_of(group): group for group, is_set in self._routes.items() if is_set}
        await for_each(self._verify, [*samples.values()])
        groups = self._members.keys() | self._routes.keys()
        await for_each(self.update, [*filter(self._is_outdated, groups)])

    async def _verify(self, group: str) -> None:
        """Notice if an operator has deleted or cleared the map that holds a group's route."""
        exists = await self._store.routes(group).contains(self._key(group))
        if not exists and self._routes.get(group):
            self._routes.update(dict.fromkeys(self._routes, False))

    def _is_outdated(self, group: str) -> bool:
        return not self._routes.get(group) if self.members(group) else group in self._routes

    def _key(self, group: str) -> str:
        return f"{group}/{self._process}!{self._lost_sessions}"
