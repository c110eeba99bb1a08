"""How a queue is stored in snapshots, and restored from the log entries that compaction retains.

Pure: no I/O, no clock, no randomness.

For compaction, the log entry that put a job owns the job as ordinal 0, its delay as ordinal 1 and
its expiry as ordinal 2 (see `Context.retain`). The entry that last requeued the job owns its
attempt count, its position and any new delay. That entry does not own the value, because a few
bytes of log would then make compaction copy the value again. The entry that last postponed the
expiry owns its new time. `remainder` stores all later changes: the job's worker, further
deliveries, and whether the job is dead. `_kept_results.py` describes how results are stored.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from operator import attrgetter
from typing import Any

from folkmoot.core.protocol.codec import pack_checked, unpack
from folkmoot.core.state.machine import (
    RestoreContext,
)
from folkmoot.primitives.messaging._kept_results import FINISHED
from folkmoot.primitives.messaging._queue_order import Item
from folkmoot.primitives.messaging.queue_jobs import (
    DEAD_MAX,
    EXPIRY,
    EXTENDED,
    RESULT_ORDINAL,
    RETURNED,
    Ttl,
)
from folkmoot.primitives.messaging.queue_waits import QueueWaits

_DEFAULTS = (b"", 0, 0, "", 0, 0, 0)
"""Defaults for the arguments of a retained `put`: value, priority, delay, key, order, ID, attempts.

The last three occur only in backups from before 0.2.0, for a job that had been requeued.
"""
_fields = attrgetter(
    "id", "entry", "returned", "value", "priority", "key", "order", "tries", "is_delayed"
)


class QueueCompaction(QueueWaits):
    """The hooks for snapshots and compaction that `QueueMachine` inherits."""

    def snapshot(self) -> Any:
        """Return the whole state: the jobs in ID order, `remainder`, and any kept results."""
        items = sorted(self._items.values(), key=attrgetter("id"))
        state = [[_row(item) for item in items], self.remainder()]
        return [*state, self._kept_results.snapshot()] if self._kept_results.by_job else state

    def remainder(self) -> Any:
        """Return the state that cannot be rebuilt from the log entries that compaction retains.

        It includes the last token, deliveries, attempt counts, dead letters, waiters and limits.
        """
        state = [
            self._tokens.last,
            [self._delivery_row(token) for token in self._delivered],
            self._stored(self._tried, sorted(self._tried)),
            self._stored(self._dead, [*self._dead]),
            [[*key, ttl_ms] if ttl_ms else [*key] for key, ttl_ms in self._waits.all.items()],
            [self._size, self._attempts, True]
            if self.folkmoot_is_pinned
            else [self._size, self._attempts],
            *sorted(self._unheard),
        ]
        # Both are empty below version 3, so older versions keep their snapshot format.
        if self._started or self._dropped:
            state.append([self._dropped, *map(self._started.get, self._delivered)])
        controls: dict[str, object] = {"paused": self._is_paused, "expired": self._expired}
        if earlier := self._earlier.snapshot(self._running_jobs()):
            controls["attempts"] = earlier
        if deleted := self._kept_results.remainder():
            controls["deleted"] = deleted
        if self._job_waits:
            controls["job_waits"] = self._job_waits.rows()
        if any(controls.values()):
            state.append(controls)
        return self.folkmoot_wrap(state)

    def _delivery_row(self, token: int) -> list[int | None]:
        """Return a delivery as a snapshot stores it. The end of its TTL follows, if it has one."""
        session, request, job = self._delivered[token]
        row: list[int | None] = [token, session, request, job]
        return [*row, self._ttls[job].ends_at] if job in self._ttls else row

    def _stored(self, table: Mapping[int, object], ids: list[int]) -> object:
        """Return the entries of `table` for `ids`, in the form that a snapshot stores.

        The form is a list of `[id, value]` pairs. With more than DEAD_MAX dead letters, it is one
        byte string that encodes a list of IDs and a list of values. Encoding and validating that
        many pairs would pause the server for an election timeout.
        """
        if len(self._dead) <= DEAD_MAX:
            return [[one, table[one]] for one in ids]
        return pack_checked([ids, [*map(table.__getitem__, ids)]])

    def restore_remainder(self, data: Any) -> None:
        """Restore the state that `remainder` returned."""
        self._tokens.last, delivered, tried, dead, waits, limits, *unheard = self.folkmoot_unwrap(
            data
        )
        if unheard and type(unheard[-1]) is dict:
            controls = unheard.pop()
            self._is_paused, self._expired = controls["paused"], controls["expired"]
            self._earlier.restore(*controls.get("attempts", ([], [])))
            self._kept_results.restore_remainder(controls.get("deleted", b""))
            for row in controls.get("job_waits", ()):
                self._job_waits.add(*row)
        if unheard and type(unheard[-1]) is list:
            self._dropped, *times = unheard.pop()
            starts = zip(delivered, times, strict=True)
            self._started = {row[0]: time for row, time in starts if time is not None}
        self._unheard = set(unheard)
        self._size, self._attempts, *pinned = limits
        self.folkmoot_is_pinned = bool(pinned)
        for token, session, request, item, *ttl_end in delivered:
            if ttl_end:
                self._ttls[item] = Ttl(session, *ttl_end)
            self._delivered[token] = session, request, item
            self._takers.setdefault(session, {})[request] = token
        self._tried, self._dead = _table(tried), _table(dead)
        for session, request, *ttl_ms in waits:
            self._waits.add(session, request, ttl_ms[0] if ttl_ms else 0)
        self._absent = {item for _, _, item in self._delivered.values()}

    def restore_item(
        self, context: RestoreContext, name: str, args: list[Any], ordinals: Sequence[int]
    ) -> None:
        """Restore what an entry still owns of a job and of its result."""
        results = self._kept_results
        if name == FINISHED:
            job, keep_ms, cause, data, reason = args
            results.restore_finished(context, job, keep_ms, (cause, data, reason))
        elif name == EXTENDED:
            if 0 in ordinals:
                item = self._items[args[0]]
                item.extended = context.index
                self._restore_expiry(context, item, args[1])
            if 1 in ordinals:
                results.restore_reserved(context, args[0], args[2], 1)
        elif name == "folkmoot_put_keeping":
            if 0 in ordinals:
                self._restore_job(context, "folkmoot_put", args[:-1], ordinals)
            if RESULT_ORDINAL in ordinals:
                results.restore_reserved(context, context.index, args[-1], RESULT_ORDINAL)
        else:
            self._restore_job(context, name, args, ordinals)

    @classmethod
    def trim(cls, name: str, args: list[Any], ordinals: Sequence[int]) -> tuple[str, list[Any]]:
        """Remove a deleted job's value and keys from a put that still owns its outcome."""
        if name == "folkmoot_put_keeping" and 0 not in ordinals:
            return name, [b"", 0, 0, "", "", 0, args[-1]]
        return name, args

    def _restore_job(
        self, context: RestoreContext, name: str, args: list[Any], ordinals: Sequence[int]
    ) -> None:
        """Restore a job from its `put` entry, or update it from the entry that last requeued it.

        `ordinals` lists the parts of the entry that are still needed. 0 stands for the job, 1 for
        a delay that had not yet ended, and 2 for an expiry that still applies.
        """
        if name == RETURNED:
            number, order, tries, delay_ms = args
            item = self._items[number]
            if item.is_free:
                self._order.take(item)
            if number not in self._dead:
                self._order.leave(item)
            item.order, item.returned = order, context.index
        else:
            unique, expires_ms = "", 0
            if name == "folkmoot_put":
                *args, unique, expires_ms = args
            rest: list[Any] = [*args, *_DEFAULTS[len(args) :]]
            value, priority, delay_ms, key, order, number, tries = rest
            index = context.index
            item = Item(number or index, index, value, priority, key, order or index, unique=unique)
            if 2 in ordinals:
                self._restore_expiry(context, item, expires_ms)
            self._folkmoot_store(item)
            if (ttl := self._ttls.get(item.id)) is not None and ttl.ends_at is not None:
                context.set_deadline(str(item.id), ttl.ends_at)
        item.tries, item.due = self._tried.get(item.id, tries), context.time + delay_ms
        item.tries_at_return = tries
        if item.id in self._dead:
            return
        self._order.enter(item)
        if 1 in ordinals:
            self._start_delay(context, item)
        elif item.id not in self._absent:
            self._order.free(item)

    def _restore_expiry(self, context: RestoreContext, item: Item, expires_ms: int) -> None:
        item.expires_at = context.time + expires_ms
        if item.id not in self._absent:
            context.set_deadline(f"{EXPIRY}{item.id}", item.expires_at)


def _table(stored: Any) -> dict[int, Any]:
    """Invert `QueueCompaction._stored`."""
    return dict(zip(*unpack(stored), strict=True) if type(stored) is bytes else stored)


def _row(item: Item) -> tuple[object, ...]:
    """Return a job as `snapshot` lists it. A job of `put` keeps the form of earlier releases."""
    row: tuple[object, ...] = _fields(item)
    if item.extended:
        return *row, item.unique, item.expires_at, item.extended
    return (*row, item.unique, item.expires_at) if item.unique or item.expires_at else row
