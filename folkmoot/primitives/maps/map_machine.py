"""The map's state machine.

Pure: no I/O, no clock, no randomness. The proxy, in `map.py`, states the guarantees for users.

The state is a set of string keys in code point order, and the sessions' subscriptions. Each key has
a value (opaque bytes) and a version, which is the index of the log entry that last set it. A key
can also have an expiry and an owning session. An owned key is removed when its session ends, even
if another session has overwritten the value. `MapMachine` lists the invariants.

Most commands return their revision, which is the index of their own log entry. The operations are:

    write       set, get_and_set, create, replace, set_many
    expiry      touch, folkmoot_touch_if
    remove      delete, folkmoot_delete_if, folkmoot_delete_many, pop, delete_prefix, clear
    condition   check
    compute     see `computing_machine.py`
    watch       subscribe, unsubscribe
    queries     get, entry, get_many, contains, size, page, describe,
                folkmoot_entry_page, folkmoot_version_page, folkmoot_ttls, folkmoot_entries

An event goes to each session that subscribed to the key, including the session that changed it:

    set       [key, value, old value or nil]
              [key, value, until, old value or nil]   in a transaction whose later commands, up to
                                                      the index `until`, may change the key again
    removed   [key, old value]
    expired   [key, old value]
    left      [key, old value]   the owning session has ended
    cleared   nil                `clear` removed too much to report each key
    MISSED    nil                a bulk deletion or a session's end did so; watches must reload

The last two replace the events for single keys, and go to all subscribers. That happens when a
removal exceeds `CLEAR_KEYS_MAX` keys or `EVENTS_MAX` events, or a `clear` exceeds
`CLEAR_BYTES_MAX`. A map's history records the same events (`history_machine.py`).

A TTL is a deadline in log time, named after its key. The multiplexer handles deadlines before the
commands and reads of the same moment. If thousands of keys are due together, their removal is
spread over several entries, in deadline order. Until its removal, a key behaves as if its TTL were
slightly longer.

A key can expire by wall time instead (`_expiry.py`). Downtime can leave many such keys long
overdue, so operations on a specific key treat it as absent immediately. Listings and `size` include
it until its `expired` event, so that they agree with watches.

`_map_compaction.py` explains how the state is restored from retained log entries.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, MutableMapping, Sequence, Set
from itertools import islice, repeat, takewhile
from typing import Annotated, Any, ClassVar, Self, TypedDict, cast

from folkmoot.core.errors import BadCommand, ConditionFailed, LimitExceeded
from folkmoot.core.protocol.snapshot_data import DeferredSupersessions
from folkmoot.core.state.contract.signature import (
    INDEX_MAX,
    Between,
    Count,
    Key,
    Value,
)
from folkmoot.core.state.deadlines import WALL
from folkmoot.core.state.machine import (
    ITEM_BYTES,
    Context,
    QueryContext,
    RestoreContext,
    Retention,
    command,
    frees,
    is_built_in,
    needs,
    query,
)
from folkmoot.core.util.sharded_dict import PLAIN_MAX, sharded, unordered_items
from folkmoot.core.util.sorted_keys import SortedKeys
from folkmoot.primitives.maps._expiry import (
    EPOCH,
    TimeToLive,
    as_argument,
    wall_deadline,
    wall_now,
)
from folkmoot.primitives.maps._map_compaction import (
    FOREVER,
    KEPT,
    SETS,
    Expiry,
    living,
    owner_in,
    trimmed,
)
from folkmoot.primitives.maps.computing_machine import ComputingMachine
from folkmoot.primitives.maps.history_machine import HISTORY_TYPES
from folkmoot.primitives.watching.subscription_table import MISSED

KEEP = -1
"""The `ttl` argument that leaves a key's current expiry unchanged."""
ANY = -1
"""The `if_version` argument that disables the version check."""
Many = Annotated[dict[Key, Value], Count(1 << 19)]
"""The argument of `set_many`. The limit allows as many keys as the largest frame can carry."""
Wanted = Annotated[list[str], Count(1 << 18)]
"""The keys of a bulk read or deletion, limited to as many as a default-sized frame can carry."""
Version = Annotated[int, Between(ANY, INDEX_MAX)]
"""The `if_version` argument: a version, 0 to require an absent key, or `ANY` for no check."""
NOBODY, MINE = 0, -1
Owner = Annotated[int, Between(MINE, NOBODY)]
"""The `owner` argument of a write.

`MINE` makes the calling session the key's owner, and `NOBODY` leaves the ownership unchanged. When
a write to an owned key is stored for compaction, this argument can also be the owner's session ID.
"""
OWNED_MAX = 10_000
"""The maximum number of keys that one session can own in one map."""

PAGE_KEYS_MAX = 4096
"""The maximum number of keys in one page of a listing."""
PAGE_BYTES_MAX = 256 << 10
"""The maximum size of the keys and values in one page. A single larger item gets its own page."""
CLEAR_KEYS_MAX = 1000
CLEAR_BYTES_MAX = 256 << 10
"""The largest total size of keys and values for which `clear` reports each removed key.

Above this size, or above `CLEAR_KEYS_MAX` keys, it publishes one `cleared` event instead.
`CLEAR_KEYS_MAX` also applies to other bulk deletions. `set_many` publishes its events one by one,
not in bulk, if the values that it replaces exceed this size.
"""
EVENTS_MAX = 50_000
"""The maximum number of events for one bulk command, over all sessions (about 50 ms of work).

Above it, `set_many` and a tree's deletions are rejected, and a map's bulk deletions send each
subscriber a single event.
"""
WATCHERS_LISTED_MAX = 1000
"""The maximum number of watching sessions that `describe` lists. Its count includes them all."""
_INHERITED_COMMANDS = SETS | {
    *("set_many", "check", "touch", "delete", "pop", "delete_prefix", "clear"),
    *("subscribe", "unsubscribe"),
}
"""The commands that every subclass of `MapMachine` inherits, because it was released with them.

Do not extend this set. A subclass opts into newer commands with `folkmoot_adopts`.
"""
MAP_PROXY_COMMANDS = frozenset({"folkmoot_touch_if", "folkmoot_delete_if", "folkmoot_delete_many"})
"""The commands that a machine must list in `folkmoot_adopts` if its proxy subclasses `Map`."""
VERSION_PAGE_LEVEL = 10
"""The feature level from which every member answers `folkmoot_version_page`."""
VALUE_TOUCH_LEVEL = 10
"""The feature level from which a value has `folkmoot_touch_if` too."""


class MapState(TypedDict):
    """The result of a map's `describe` query."""

    size: int
    expiring: int
    watchers: int
    watched_by: list[tuple[int, str, int]]
    """(session ID, client name, number of filters) for up to `WATCHERS_LISTED_MAX` sessions."""


def _item_count(values: Many, ttl: int = FOREVER) -> int:
    """Return how many values and expiries a `set_many` writes. Compaction tracks each."""
    return len(values) * (1 if KEEP <= ttl <= FOREVER else 2)


def _until(context: Context) -> tuple[int, ...]:
    """Return the optional field `until` of a "set" event."""
    until = context.folkmoot_until
    return (until,) if until > context.index else ()


def _uninterned(key: str) -> str:
    """Return a copy of a key that is not interned.

    msgpack interns the keys of each dict that it decodes. Python keeps all interned strings in one
    dict, so storing those keys would bring back the long resize pauses that sharding avoids.
    """
    return (key + " ")[:-1]


class MapMachine(ComputingMachine):
    """A map from keys to versioned values, with optional expiries and owners.

    - `_keys`, `_values` and `_versions` hold the same keys.
    - A key has a deadline exactly if it is in `_expiries`, which holds the same time. Each such key
      also has a value, except during a restore, when the expiry can be loaded first.
    - A value's version and ordinal identify the log entry and the item within it that wrote the
      value. `_ordinals` holds only the ordinals that are not 0.
    - `_owners` maps each owned key to its session, and `_owned` is the inverse mapping.

    Values and versions are in separate dicts because Python's cycle collector does not track bytes
    or integers. It would visit a tuple for each key, which pauses the event loop for about 40 ms
    with a few hundred thousand keys.
    """

    type_name = "map"
    of_one_key: ClassVar[Set[str]] = SETS | {
        *("touch", "delete", "pop", "check"),
        *("folkmoot_touch_if", "folkmoot_delete_if"),
    }
    """The commands that read and write only the key in their first argument."""
    can_be_tried = True
    keys_watched = None
    retention = Retention.ENTRIES
    # tests/unit/core/state/test_owned_items.py shows that a map marks only its own retained log
    # data as superseded, so servers need not check that at run time.
    is_proven = True
    folkmoot_adopts: ClassVar[Set[str]] = frozenset()
    """The commands beyond `_INHERITED_COMMANDS` that a subclass with its own `type_name` offers.

    They are opt-in because a new map command could break the subclass's invariants.
    """

    def __init_subclass__(cls) -> None:
        is_map = cls.type_name == MapMachine.type_name
        offered = MapMachine.commands if is_map else _INHERITED_COMMANDS | cls.folkmoot_adopts
        cls.commands = {
            name: operation
            for name, operation in {**MapMachine.commands, **cls.commands}.items()
            if name in offered or operation is not MapMachine.commands.get(name)
        }
        super().__init_subclass__()

    def __init__(self, config: Mapping[str, object]) -> None:
        super().__init__(config)
        self._values: MutableMapping[str, bytes] = {}
        self._size_bytes = 0
        self._versions: MutableMapping[str, int] = {}
        self._keys = SortedKeys[str]()
        self._ordinals: MutableMapping[str, int] = {}
        self._expiries: MutableMapping[str, Expiry] = {}
        self._uses_wall = False
        """False only if no key expires by wall time, so that `_is_expired` can be skipped."""
        self._owners: MutableMapping[str, int] = {}
        self._owned: dict[int, dict[str, None]] = {}

    @property
    def folkmoot_contents(self) -> Iterable[tuple[str, bytes]]:
        """The keys and values, which a restore compares with the size limits."""
        return self._values.items()

    @property
    def folkmoot_count(self) -> int:
        """The number of keys, which is recorded if the resource is deleted."""
        return len(self._values)

    @property
    def stored_bytes(self) -> int:
        """The size of the map's keys, values and history, plus a fixed overhead for each key."""
        size_bytes = self._size_bytes + ITEM_BYTES * len(self._values)
        history = self._folkmoot_history
        return size_bytes if history is None else size_bytes + history.size_bytes

    @property
    def snapshot_bytes(self) -> int:
        """The estimated size of a snapshot: the stored data plus the subscriptions."""
        return self.stored_bytes + self._subscriptions.snapshot_bytes

    def draft(self, empty: Self, commands: Sequence[tuple[str, list[Any]]]) -> bool:
        """Copy the keys that a transaction's commands use into `empty`, for a dry run.

        Returns False if a command depends on more than a known set of keys.
        """
        for name, args in commands:
            keys = self.keys_of(name, args)
            if keys is None:
                return False
            for key in keys:
                if key in self._values and key not in empty._values:
                    empty._keys.add(key)
                    empty._values[key] = self._values[key]
                    empty._versions[key] = self._versions[key]
                    if self._uses_wall and key in self._expiries:
                        empty._expiries[key], empty._uses_wall = self._expiries[key], True
                    if key in self._owners:
                        empty._own(key, self._owners[key])
        empty._subscriptions = self._subscriptions
        return True

    def events_of(self, name: str, args: list[Any]) -> int:
        """Estimate how many events a command publishes.

        For a command on one key, count that key's subscribers. Otherwise assume that every
        subscriber watches every affected key, up to `EVENTS_MAX` events.
        """
        if not self._subscriptions:
            return 0
        if name in self.of_one_key:
            return len(self._subscriptions.matching(args[0]))
        keys = self.keys_of(name, args)
        count = min(len(self._values), CLEAR_KEYS_MAX) if keys is None else len(keys)
        return min(count * super().events_of(name, args), EVENTS_MAX)

    def keys_of(self, name: str, args: list[Any]) -> Collection[str] | None:
        """Return the keys that a command depends on, or None if it could depend on any key."""
        if name == "set_many":
            return cast("dict[str, bytes]", args[0]).keys()
        if name == "folkmoot_delete_many":
            return cast("list[str]", args[0])
        # A write that takes ownership depends on other keys too, because a session can own only
        # `OWNED_MAX` of them.
        is_of_one = name in self.of_one_key and not owner_in(name, args)
        return [args[0]] if is_of_one else None

    @command
    def set(
        self,
        context: Context,
        key: Key,
        value: Value,
        ttl: TimeToLive = FOREVER,
        if_version: Version = ANY,
        owner: Owner = NOBODY,
    ) -> int:
        """Set a key; `if_version` 0 means that it must be absent. Returns the revision."""
        before = self._values.get(key)
        if if_version != ANY:
            self._check_version(context, key, if_version)
        if owner:
            self._check_limits(context, key)
        context.accept()
        if self._uses_wall and self._is_expired(context, key):
            self._remove(context, key, "expired")
            before = None
        if ttl > 0 or ttl <= EPOCH:
            context.retain(2)
            self._limit(context, key, ttl, 1)
        else:
            context.retain()
            if ttl == FOREVER and key in self._expiries:
                self._limit(context, key, FOREVER)
        if owner:
            self._own(key, context.session)
        # Compaction may drop the entry that set the owner, so record the owner in this one.
        elif self._owners and key in self._owners:
            context.restate("set", key, value, ttl, ANY, self._owners[key])
        self._put(context, key, value, before)
        return context.index

    @command
    def get_and_set(
        self, context: Context, key: Key, value: Value, ttl: TimeToLive = FOREVER
    ) -> tuple[int, bytes | None]:
        """Set a key. Returns (revision, previous value or None)."""
        before = self._values.get(key)
        if self._uses_wall and self._is_expired(context, key):
            before = None
        return self.set(context, key, value, ttl), before

    @command
    def create(
        self,
        context: Context,
        key: Key,
        value: Value,
        ttl: TimeToLive = FOREVER,
        owner: Owner = NOBODY,
    ) -> int | None:
        """Set a key only if it is absent. Returns the revision, or None if the key exists."""
        if key in self._values and not (self._uses_wall and self._is_expired(context, key)):
            return None
        return self.set(context, key, value, ttl, ANY, owner)

    @command
    def replace(
        self,
        context: Context,
        key: Key,
        value: Value,
        ttl: TimeToLive = FOREVER,
        if_value: bytes | None = None,
    ) -> int | None:
        """Set a key only if it exists and, when `if_value` is given, has that value.

        Returns the revision, or None if the condition fails.
        """
        before = self._values.get(key)
        if before is None or (if_value is not None and before != if_value):
            return None
        if self._uses_wall and self._is_expired(context, key):
            return None
        revision = self.set(context, key, value, ttl)
        # Have compaction keep this entry as a plain `set`, because `if_value` would keep the old
        # value on disk. For an owned key, `self.set` has already done so.
        if if_value is not None and key not in self._owners:
            context.restate("set", key, value, ttl)
        return revision

    @command
    def set_many(self, context: Context, values: Many, ttl: TimeToLive = FOREVER) -> int:
        """Set several keys, in order. Returns the revision that they share."""
        count = len(values)
        if self._owners and not self._owners.keys().isdisjoint(values):
            raise BadCommand("a session owns some of these keys: set them one by one")
        watchers = len(self._subscriptions.everybody())
        if count * watchers > EVENTS_MAX and not self._subscriptions.are_few(values, EVENTS_MAX):
            raise LimitExceeded(
                f"{count} keys set at once are more than {EVENTS_MAX} events for those who watch "
                "them: set fewer at once"
            )
        # Accept even an empty write: a command that is not accepted aborts its transaction.
        context.accept()
        if count:
            context.retain(_item_count(values, ttl))
            context.worked(_item_count(values, ttl))
        if len(self._values) >= PLAIN_MAX:
            self._folkmoot_shard()
            values = {_uninterned(key): value for key, value in values.items()}
        # The bulk path is only for maps and sorted maps, because other types can override `_put`.
        # It also cannot publish the `expired` event that an overdue key needs first.
        has_overdue = self._uses_wall and any(self._is_expired(context, key) for key in values)
        if count > 1 and self.type_name in HISTORY_TYPES and not has_overdue:
            self._folkmoot_put_all(context, values, ttl)
            return context.index
        for ordinal, (key, value) in enumerate(values.items()):
            if self._uses_wall and self._is_expired(context, key):
                self._remove(context, key, "expired")
            if ttl != KEEP:
                self._limit(context, key, ttl, count + ordinal)
            self._put(context, key, value, self._values.get(key), ordinal)
        return context.index

    @command
    @frees
    @needs("read")
    def check(self, context: Context, key: str, if_version: Version) -> None:
        """Raise ConditionFailed unless the key has version `if_version`. Changes nothing."""
        self._check_version(context, key, if_version)
        context.accept()

    @command
    def touch(self, context: Context, key: Key, ttl: TimeToLive = FOREVER) -> int | None:
        """Replace or remove a key's expiry. Returns the revision, or None if the key is absent."""
        if ttl == KEEP:
            raise BadCommand("touch: ttl is -1: pass a new expiry, or 0 for none")
        if key not in self._values or (self._uses_wall and self._is_expired(context, key)):
            return None
        context.accept()
        if ttl:
            context.retain()
        self._limit(context, key, ttl)
        return context.index

    @command
    def folkmoot_touch_if(
        self,
        context: Context,
        key: Key,
        ttl: TimeToLive,
        if_version: Version,
        if_value: bytes | None,
    ) -> int | None:
        """Like `touch`, with conditions.

        A mismatch of `if_value` returns None, and a mismatch of `if_version` raises
        ConditionFailed.
        """
        if not self._matches(context, key, if_version, if_value):
            return None
        revision = self.touch(context, key, ttl)
        if ttl:
            context.restate("touch", key, ttl)
        return revision

    @command
    @frees
    def delete(self, context: Context, key: str, if_version: int = ANY) -> int | None:
        """Remove a key. Returns the revision, or None if the key is absent."""
        if if_version != ANY:
            self._check_version(context, key, if_version)
        if self._folkmoot_computing:
            self._folkmoot_interrupt(context, [key])
        if key not in self._values or (self._uses_wall and self._is_expired(context, key)):
            return None
        context.accept()
        self._remove(context, key, "removed")
        return context.index

    @command
    @frees
    def folkmoot_delete_if(
        self, context: Context, key: str, if_version: Version, if_value: bytes
    ) -> int | None:
        """Like `delete`, but return None unless the key's value is `if_value`."""
        if not self._matches(context, key, if_version, if_value):
            return None
        return self.delete(context, key)

    @command
    @frees
    def folkmoot_delete_many(self, context: Context, keys: Wanted) -> tuple[int, int]:
        """Remove the keys that exist. Returns (revision, how many)."""
        present = [key for key in dict.fromkeys(keys) if self.contains(context, key)]
        # Accept even if no key exists: a command that is not accepted aborts its transaction.
        context.accept()
        self._folkmoot_interrupt(context, dict.fromkeys(keys))
        context.worked(len(keys) - len(present))
        self._remove_many(context, present, "removed")
        context.folkmoot_note_deletion("delete_many", len(present))
        return context.index, len(present)

    @command
    @frees
    def pop(self, context: Context, key: str) -> tuple[int, bytes | None]:
        """Remove a key. Returns (revision, its value), or (revision, None) if it is absent."""
        if self._folkmoot_computing:
            self._folkmoot_interrupt(context, [key])
        value = self._values.get(key)
        if self._uses_wall and self._is_expired(context, key):
            value = None
        if value is not None:
            context.accept()
            self._remove(context, key, "removed")
        return context.index, value

    @command
    @frees
    def delete_prefix(self, context: Context, prefix: str) -> tuple[int, int]:
        """Remove keys with a prefix, CLEAR_KEYS_MAX at most. Returns (revision, how many)."""
        self._folkmoot_interrupt_all(context, prefix)
        walk = takewhile(lambda key: key.startswith(prefix), self._keys.walk(prefix))
        keys = list(islice(walk, CLEAR_KEYS_MAX))
        if keys:
            context.accept()
            self._remove_many(context, keys, "removed")
            context.folkmoot_note_deletion("delete_prefix", len(keys), CLEAR_KEYS_MAX)
        return context.index, len(keys)

    @command
    @frees
    def clear(self, context: Context) -> int:
        """Remove all keys. Returns the revision."""
        context.accept()
        self._folkmoot_interrupt_all(context, "")
        removed, self._values = self._values, {}
        ordered, self._keys = self._keys, SortedKeys[str]()
        self._owners, self._owned, self._size_bytes = {}, {}, 0
        self._supersede_all(context)
        context.worked(len(removed) // 16)
        context.folkmoot_note_deletion("clear", len(removed))
        if removed and (self._subscriptions or self._folkmoot_history):
            self._publish_clear(context, removed, ordered)
        return context.index

    @query
    def get(self, context: QueryContext, key: str) -> bytes | None:
        """Return a key's value, or None if the key is absent."""
        if self._uses_wall and self._is_expired(context, key):
            return None
        return self._values.get(key)

    @query
    def entry(self, context: QueryContext, key: str) -> tuple[bytes, int, int | None] | None:
        """Return (value, version, remaining TTL in ms or None), or None if the key is absent."""
        value = self._values.get(key)
        if value is None or (self._uses_wall and self._is_expired(context, key)):
            return None
        return value, self._versions[key], self._remaining_ms(context, key)

    @query
    def get_many(self, context: QueryContext, keys: Wanted) -> list[bytes | None]:
        """Return the keys' values in the order requested, with None for each absent key.

        Raises LimitExceeded if there are several keys and their values exceed `PAGE_BYTES_MAX`.
        """
        if self._uses_wall:
            found = [self.get(context, key) for key in keys]
        else:
            found = list(map(self._values.get, keys))
        size_bytes = sum(map(len, filter(None, found)))
        if size_bytes > PAGE_BYTES_MAX and len(found) > 1:
            raise LimitExceeded(
                f"the values of these {len(keys)} keys have more than {PAGE_BYTES_MAX} bytes: "
                "ask for fewer at once, or list them"
            )
        return found

    @query
    def contains(self, context: QueryContext, key: str) -> bool:
        """Return whether a key exists and is not past its wall-clock expiry."""
        return key in self._values and not (self._uses_wall and self._is_expired(context, key))

    @query
    def size(self, context: QueryContext) -> int:
        """Return the number of keys."""
        return len(self._values)

    @query
    def page(
        self,
        context: QueryContext,
        prefix: str,
        start: str,
        stop: str | None,
        limit: int,
        values: bool,
    ) -> tuple[list[str], list[bytes] | None, bool]:
        """Return (keys, their values or None, whether there are more), in order.

        The page covers keys with `prefix`, from `start` (inclusive) to `stop` (exclusive). It ends
        early at `limit` keys, `PAGE_KEYS_MAX` keys or `PAGE_BYTES_MAX` bytes.
        """
        stored = self._values
        keys: list[str] = []
        size_bytes = 0
        limit = min(limit, PAGE_KEYS_MAX)
        more = False
        for key in self._keys.walk(max(start, prefix)):
            if not key.startswith(prefix) or (stop is not None and key >= stop):
                break
            size_bytes += len(key) + (len(stored[key]) if values else 0)
            if len(keys) >= limit or (size_bytes > PAGE_BYTES_MAX and keys):
                more = True
                break
            keys.append(key)
        return keys, [stored[key] for key in keys] if values else None, more

    @query
    def folkmoot_entry_page(
        self, context: QueryContext, prefix: str, start: str, stop: str | None, limit: int
    ) -> tuple[list[str], list[tuple[bytes, int, int | None]], bool]:
        """Like `page`, with each key's value, version, and milliseconds to live or None."""
        keys, _, more = self.page(context, prefix, start, stop, limit, True)
        values, versions = self._values, self._versions
        rows = [(values[key], versions[key], self._remaining_ms(context, key)) for key in keys]
        return keys, rows, more

    @query
    def folkmoot_version_page(
        self, context: QueryContext, prefix: str, start: str, stop: str | None, limit: int
    ) -> tuple[list[str], list[bytes] | None, list[int], bool]:
        """Like `page` with values, and with a third list of their versions."""
        keys, values, more = self.page(context, prefix, start, stop, limit, True)
        return keys, values, [*map(self._versions.__getitem__, keys)], more

    @query
    def folkmoot_ttls(
        self, context: QueryContext, keys: Annotated[list[str], Count(PAGE_KEYS_MAX)]
    ) -> list[int | None]:
        """Return each key's milliseconds to live: None if it never expires, 0 if it is absent."""
        return [self._remaining_ms(context, key) if key in self._values else 0 for key in keys]

    @query
    def folkmoot_entries(
        self, context: QueryContext, prefix: str, start: str
    ) -> tuple[list[tuple[str, bytes, int, bool]], str | None]:
        """Return a page of (key, value, ttl argument, is owned), and the next page's start."""
        keys, _, more = self.page(context, prefix, start, None, PAGE_KEYS_MAX, True)
        rows = []
        for key in keys:
            expiry = self._expiries.get(key)
            ttl = FOREVER if expiry is None else as_argument(context, expiry[0])
            rows.append((key, self._values[key], ttl, key in self._owners))
        return rows, keys[-1] + "\0" if more else None

    @query
    def describe(self, context: QueryContext) -> MapState:
        """Return the numbers of keys, expiring keys and watchers, and list the first watchers."""
        watchers = self._subscriptions.everybody()
        return {
            "size": len(self._values),
            "expiring": len(self._expiries),
            "watchers": len(watchers),
            "watched_by": [
                (one, context.client_name(one), self._subscriptions.count(one))
                for one in watchers[:WATCHERS_LISTED_MAX]
            ],
        }

    def on_deadline(self, context: Context, key: str) -> None:
        """Remove a key whose expiry is due."""
        time = self._expiries[key][0]
        now = wall_now(context) if time >= WALL else context.time
        assert time <= now, f"{key!r}: {time} is after {now}"
        self._remove(context, key, "expired")

    def session_ended(self, context: Context, session: int) -> None:
        """Remove an ended session's subscriptions and the keys that it owned."""
        super().session_ended(context, session)
        owned = self._owned.get(session)
        if owned:
            self._remove_many(context, sorted(owned), "left")

    def _remove_many(self, context: Context, keys: list[str], kind: str) -> None:
        """Remove keys, and publish an event of `kind` for each.

        If there are too many keys or events, publish one MISSED instead, which makes watches
        reload.
        """
        context.worked(len(keys))
        reports_each = len(keys) <= CLEAR_KEYS_MAX and self._subscriptions.are_few(keys, EVENTS_MAX)
        for key in keys:
            self._remove(context, key, kind if reports_each else "")
        if not reports_each:
            context.publish(self._subscriptions.everybody(), MISSED)
            self._folkmoot_record(context, MISSED)

    def owned_by(self, session: int) -> dict[str, int]:
        """Return the number of keys that a session owns, and of values that it is computing."""
        return {"keys": len(self._owned.get(session, ())), **super().owned_by(session)}

    def keeps_open(self, context: Context, session: int) -> bool:
        """Return whether the session owns a key."""
        return session in self._owned

    def idle(self) -> bool:
        """Return whether there is no key, subscription, computation or setting."""
        is_used = self._values or self._subscriptions or self._folkmoot_computing
        return not (is_used or self.folkmoot_is_configured)

    def snapshot(self) -> object:
        """Return all keys in order, the subscriptions, the owners, and any settings and history.

        Each key is [key, value, version, ordinal], followed by the fields of its `Expiry` if it has
        one.
        """
        values, versions = self._values, self._versions
        ordinals, expiries = self._ordinals, self._expiries
        return [
            [
                [key, values[key], versions[key], ordinals.get(key, 0), *expiries.get(key, ())]
                for key in self._keys.walk("")
            ],
            self._subscriptions.snapshot(),
            sorted(self._owners.items()),
            *(
                [self.remainder()]
                if self.folkmoot_is_configured or self._folkmoot_computing
                else []
            ),
        ]

    def restore_item(
        self, context: RestoreContext, name: str, args: list[Any], ordinals: Sequence[int]
    ) -> None:
        """Restore the live values, expiries or subscription of one retained log entry."""
        if name in SETS:
            for ordinal in ordinals:
                if ordinal:
                    self._restore_expiry(context, args[0], args[2], ordinal)
                else:
                    self._restore_value(context, args[0], args[1])
                    owner = owner_in(name, args)
                    if owner:
                        self._own(args[0], context.session if owner == MINE else owner)
        elif name == "touch":
            self._restore_expiry(context, args[0], args[1], 0)
        elif name == "subscribe":
            self.restore_subscription(context, args)
        else:
            if name not in (KEPT, "set_many") and not self.__module__.startswith("folkmoot."):
                # Built-in commands call `context.restate` to be retained as a `set`. For
                # compatibility, an application's subclass need not: its own commands are read as if
                # they had the arguments of `set`.
                name = "set"
            count, ttl, parts = living(name, args, ordinals)
            is_large = len(self._values) >= PLAIN_MAX
            for position, decoded, value, expires in parts:
                key = _uninterned(decoded) if is_large else decoded
                if value is not None:
                    self._restore_value(context, key, value)
                    if position:
                        self._ordinals[key] = position
                if expires:
                    self._restore_expiry(context, key, ttl, count + position)

    @classmethod
    def trim(
        cls, name: str, args: list[object], ordinals: Sequence[int]
    ) -> tuple[str, list[object]]:
        """Drop a retained entry's superseded values, and keys with no live value or expiry."""
        return trimmed(name, args, ordinals)

    def _is_expired(self, context: QueryContext, key: str) -> bool:
        """Return whether a key is past its wall-clock expiry and only awaits removal."""
        return key in self._expiries and WALL <= self._expiries[key][0] <= wall_now(context)

    def _remaining_ms(self, context: QueryContext, key: str) -> int | None:
        expiry = self._expiries.get(key)
        if expiry is None:
            return None
        now = wall_now(context) if expiry[0] >= WALL else context.time
        return max(expiry[0] - now, 1)

    def _matches(self, context: Context, key: str, if_version: int, if_value: bytes | None) -> bool:
        """Return whether a key exists and, when `if_value` is given, has that value.

        Raises ConditionFailed if `if_version` does not match.
        """
        if if_version != ANY:
            self._check_version(context, key, if_version)
        return self.contains(context, key) and if_value in (None, self._values[key])

    def _check_version(self, context: Context, key: str, if_version: int) -> None:
        version = self._versions.get(key, 0)
        if self._uses_wall and self._is_expired(context, key):
            version = 0
        if version != if_version:
            raise ConditionFailed(f"{key!r} has version {version}, not {if_version}", version)

    def _put(
        self, context: Context, key: str, value: bytes, before: bytes | None, ordinal: int = 0
    ) -> None:
        if before is None:
            self._keys.add(key)
            self._size_bytes += len(key) + len(value)
            if self._folkmoot_computing:
                self._folkmoot_interrupt(context, [key])
            if type(self._values) is dict and len(self._values) >= PLAIN_MAX:
                self._folkmoot_shard()
        else:
            self._size_bytes += len(value) - len(before)
            context.supersede(
                self._versions[key], self._ordinals.pop(key, 0) if self._ordinals else 0
            )
        self._values[key] = value
        self._versions[key] = context.index
        if ordinal:
            self._ordinals[key] = ordinal
        if self._subscriptions:
            sessions = self._subscriptions.matching(key)
            if sessions:
                context.publish(sessions, "set", [key, value, *_until(context), before])
        # This is `_folkmoot_record`, inlined to save a call on every write.
        if (history := self._folkmoot_history) is not None:
            run = context.index, context.time, "set", ((key, value, before),)
            if history.add(run, len(key) + len(value) + len(before or b"")):
                self._folkmoot_report(context, history)

    def _folkmoot_put_all(self, context: Context, values: dict[str, bytes], ttl: int) -> None:
        """Set many values and expiries, like `_limit` and `_put` for each key but faster."""
        if ttl != KEEP and (ttl or self._expiries):
            for ordinal, key in enumerate(values, len(values)):
                self._limit(context, key, ttl, ordinal)
        stored, versions, ordinals = self._values, self._versions, self._ordinals
        before, parts = list(map(stored.get, values)), []
        for key, old in zip(values, before, strict=True):
            if old is None:
                self._keys.add(key)
                self._size_bytes += len(key)
            elif old_ordinal := ordinals.get(key):
                parts.append((versions[key], old_ordinal))
            else:
                context.supersede(versions[key])
        context.supersede_all((), parts)
        self._folkmoot_interrupt(context, values)
        stored.update(values)
        versions.update(zip(values, repeat(context.index)))
        ordinals.update(zip(values, range(len(values)), strict=True))
        del ordinals[next(iter(values))]
        new_bytes, old_bytes = sum(map(len, values.values())), sum(map(len, filter(None, before)))
        self._size_bytes += new_bytes - old_bytes
        subscriptions = self._subscriptions
        if not subscriptions and self._folkmoot_history is None:
            return
        payloads = list(zip(values, values.values(), before, strict=True))
        events: Sequence[Any] = payloads
        if until := _until(context):
            events = [(key, value, *until, old) for key, value, old in payloads]
        if old_bytes > CLEAR_BYTES_MAX or not subscriptions.are_alike(values):
            for payload in events:
                if sessions := subscriptions.matching(payload[0]):
                    context.publish(sessions, "set", [*payload])
        elif sessions := subscriptions.matching(payloads[0][0]):
            context.folkmoot_publish_all(sessions, "set", events)
        self._folkmoot_record_sets(context, payloads, sum(map(len, values)) + new_bytes + old_bytes)

    def _folkmoot_shard(self) -> None:
        """Split a large map's dicts into shards, so that resizing one does not pause the server.

        Applications' subclasses are not sharded, because they may rely on real dicts.
        """
        if is_built_in(type(self)):
            self._values, self._versions = sharded(self._values), sharded(self._versions)
            self._ordinals, self._expiries = sharded(self._ordinals), sharded(self._expiries)
            self._owners = sharded(self._owners)

    def _check_limits(self, context: Context, key: str) -> None:
        """Check that the calling session may become the key's owner.

        Raises ConditionFailed if another live session owns the key, and the key is not past a
        wall-clock expiry. Raises LimitExceeded if the key has no owner and the caller already owns
        `OWNED_MAX` keys.
        """
        session = context.session
        owner = self._owners.get(key, session)
        if owner != session and context.lives(owner) and not self._is_expired(context, key):
            raise ConditionFailed(f"{key!r} is owned by session {owner}", self._versions[key])
        if len(self._owned.get(session, ())) >= OWNED_MAX and key not in self._owners:
            raise LimitExceeded(f"session {session} owns {OWNED_MAX} keys of this already")

    def _own(self, key: str, session: int) -> None:
        self._disown(key)
        self._owners[key] = session
        self._owned.setdefault(session, {})[key] = None

    def _disown(self, key: str) -> None:
        owner = self._owners.pop(key, None)
        if owner is not None:
            owned = self._owned[owner]
            del owned[key]
            if not owned:
                del self._owned[owner]

    def _remove(self, context: Context, key: str, kind: str) -> None:
        value = self._values.pop(key)
        self._size_bytes -= len(key) + len(value)
        if self._owners:
            self._disown(key)
        self._keys.remove(key)
        context.supersede(self._versions.pop(key), self._ordinals.pop(key, 0))
        self._limit(context, key, FOREVER)
        sessions = self._subscriptions.matching(key) if kind else ()
        if sessions:
            context.publish(sessions, kind, [key, value])
        if kind and self._folkmoot_history is not None:
            self._folkmoot_record(context, kind, ((key, value),), len(key) + len(value))

    def _limit(self, context: Context, key: str, ttl: int, ordinal: int = 0) -> None:
        """Replace a key's expiry, or remove it if `ttl` is `FOREVER`.

        `ordinal` identifies the new expiry among the values and expiries that the current log entry
        writes, so that compaction can track it.
        """
        before = self._expiries.pop(key, None)
        if before is not None:
            context.supersede(before[1], before[2])
        if ttl <= EPOCH:
            self._set_wall_expiry(context, key, ttl, ordinal)
        elif ttl:
            time = context.time + ttl
            self._expiries[key] = (time, context.index, ordinal)
            context.set_deadline(key, time)
        elif before is not None:
            context.clear_deadline(key)

    def _set_wall_expiry(
        self, context: Context | RestoreContext, key: str, ttl: int, ordinal: int
    ) -> None:
        deadline, self._uses_wall = wall_deadline(ttl), True
        self._expiries[key] = (int(deadline), context.index, ordinal)
        context.set_deadline(key, deadline)

    def _restore_value(self, context: RestoreContext, key: str, value: bytes) -> None:
        self._values[key] = value
        self._versions[key] = context.index
        self._keys.load(key)
        if type(self._values) is dict and len(self._values) >= PLAIN_MAX:
            self._folkmoot_shard()
        self._size_bytes += len(key) + len(value)

    def _restore_expiry(self, context: RestoreContext, key: str, ttl: int, ordinal: int) -> None:
        if ttl <= EPOCH:
            self._set_wall_expiry(context, key, ttl, ordinal)
            return
        time = context.time + ttl
        self._expiries[key] = (time, context.index, ordinal)
        context.set_deadline(key, time)

    def _supersede_all(self, context: Context) -> None:
        """Forget all versions and expiries, and let compaction drop the writes that set them."""
        versions, self._versions = self._versions, {}
        ordinals, self._ordinals = self._ordinals, {}
        expiries, self._expiries = self._expiries, {}
        if type(versions) is dict:
            parts = [(versions.pop(key), ordinal) for key, ordinal in ordinals.items()]
            parts += [(index, ordinal) for _, index, ordinal in expiries.values() if ordinal]
            ones = [index for _, index, ordinal in expiries.values() if not ordinal]
            context.supersede_all([*versions.values(), *ones], parts)
        else:
            of_values = ((index, ordinals.get(key, 0)) for key, index in unordered_items(versions))
            of_expiries = (expiry[1:] for _, expiry in unordered_items(expiries))
            context.supersede_all((), DeferredSupersessions(of_values, of_expiries))
        if expiries:
            context.clear_deadlines()

    def _publish_clear(
        self, context: Context, removed: Mapping[str, bytes], ordered: SortedKeys[str]
    ) -> None:
        subscriptions = self._subscriptions
        if (
            len(removed) > CLEAR_KEYS_MAX
            or sum(map(len, removed)) + sum(map(len, removed.values())) > CLEAR_BYTES_MAX
            or not subscriptions.are_few(removed, EVENTS_MAX)
        ):
            context.publish(subscriptions.everybody(), "cleared")
            self._folkmoot_record(context, "cleared")
            return
        for key in ordered.walk(""):
            sessions, value = subscriptions.matching(key), removed[key]
            if sessions:
                context.publish(sessions, "removed", [key, value])
            self._folkmoot_record(context, "removed", ((key, value),), len(key) + len(value))
