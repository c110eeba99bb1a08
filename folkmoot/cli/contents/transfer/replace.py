"""`import --replace`: make a keyed resource hold exactly the entries of a file."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Iterable
from contextlib import aclosing, suppress

from folkmoot.cli.contents.adapter_base import batches
from folkmoot.cli.contents.map_adapters import (
    BATCH_ENTRIES,
    StoredAsMap,
    TreeAdapter,
)
from folkmoot.cli.contents.transfer.spool import Spool
from folkmoot.cli.contents.transfer.type_check import stored_entries
from folkmoot.core.errors import BadCommand, ConditionFailed, LimitExceeded, NotDone, TooLarge
from folkmoot.core.protocol.client_frames import TOGETHER_MAX
from folkmoot.primitives.data.tree_machine import TreeMachine
from folkmoot.primitives.maps.map_entries import RawEntry
from folkmoot.primitives.maps.map_machine import MapMachine

_ATTEMPTS_MAX = 3


class Replacement:
    """Replaces one resource's entries. Owned keys are not deleted, because exports omit them."""

    def __init__(self, target: StoredAsMap, spool: Spool, section: int) -> None:
        self._target, self._spool, self._section = target, spool, section
        self._map = target.as_map()

    async def surplus(self) -> AsyncGenerator[str]:
        """Yield the stored keys that the file lacks, except for owned ones.

        In a tree, a node follows its descendants, and the ancestors of an owned node are omitted.
        """
        is_tree = isinstance(self._target, TreeAdapter)
        pending: list[str] = []  # keys are sorted, so only prefixes of the latest can have children
        async with aclosing(stored_entries(self._target)) as stored:
            async for entry in stored:
                while pending and not (is_tree and entry.key.startswith(pending[-1])):
                    yield pending.pop()
                if entry.owned:
                    pending = [key for key in pending if not entry.key.startswith(f"{key}/")]
                elif not self._spool.contains(self._section, entry.key):
                    pending.append(entry.key)
        while pending:
            yield pending.pop()

    async def apply_atomically(self) -> int | None:
        """Write and delete in one transaction, and return the number of keys deleted.

        Returns None, with nothing changed, if one transaction cannot do it.
        """
        size_bytes = self._target.cluster.client.limits.frame_bytes_max
        parts = batches(self._spool.entries(self._section), size_bytes, size_bytes)
        entries = next(parts, [])
        if next(parts, None) is not None:
            return None
        for _ in range(_ATTEMPTS_MAX):
            keys, left = [], size_bytes
            async with aclosing(self.surplus()) as surplus:
                async for key in surplus:
                    keys.append(key)
                    if (left := left - len(key) - 1) < 0:
                        return None
            try:
                is_applied = await self._target.within_quota(self._commit, entries, keys)
                return len(keys) if is_applied else None
            except NotDone:
                continue  # one of the keys has just been deleted, or has expired
            except (BadCommand, LimitExceeded, TooLarge):
                break
        return None

    async def _commit(self, entries: Iterable[RawEntry], surplus: list[str]) -> bool:
        by_expiry: dict[tuple[float | None, float | None], dict[str, bytes]] = {}
        for entry in entries:
            by_expiry.setdefault((entry.ttl, entry.expires_at), {})[entry.key] = entry.data
        # Tree nodes must be deleted with `cut`, since other commands could orphan a child that was
        # just added. `cut` cannot share a transaction with other commands.
        if len(by_expiry) >= TOGETHER_MAX or (surplus and isinstance(self._target, TreeAdapter)):
            return False
        async with self._target.cluster.transaction(timeout=self._target.timeout_s) as transaction:
            for (ttl, expires_at), values in by_expiry.items():
                transaction.do(self._map.set_many, values, ttl=ttl, expires_at=expires_at)
            if len(by_expiry) + len(surplus) > TOGETHER_MAX:
                transaction.do(self._map.delete_many, surplus)
            else:  # every type and every release has this command
                for key in surplus:
                    transaction.do(self._map.delete, key)
        return True

    async def delete_surplus(self) -> int:
        """Delete the keys that the file lacks in several steps, and return their number."""
        count, keys = 0, []
        async for key in self.surplus():
            keys.append(key)
            if len(keys) == BATCH_ENTRIES:
                count, keys = count + await self._delete(keys), []
        return count + await self._delete(keys)

    async def _delete(self, keys: list[str]) -> int:
        send, timeout_s = self._target.resource.send, self._target.timeout_s
        is_tree = isinstance(self._target, TreeAdapter)
        calls = [
            send(TreeMachine.cut, key, False) if is_tree else send(MapMachine.delete, key)
            for key in keys
        ]
        count = 0
        for call in calls:
            with suppress(ConditionFailed):  # the node has a new child, which may be owned
                await call.wait(timeout_s)
                count += 1
        return count
