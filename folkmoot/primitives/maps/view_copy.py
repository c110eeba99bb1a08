"""Builds the states of a view of a map's range, from a full read and from batches of events."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import TYPE_CHECKING, Any, NoReturn

from folkmoot.client.session.events import Event
from folkmoot.core.errors import LimitExceeded
from folkmoot.core.types import integer
from folkmoot.primitives.maps.map_listing import Page, next_start, read_after, read_pages
from folkmoot.primitives.maps.map_machine import PAGE_KEYS_MAX, VERSION_PAGE_LEVEL, MapMachine
from folkmoot.primitives.maps.map_watch import MapSource
from folkmoot.primitives.maps.view_contents import Encoded, State, Versions
from folkmoot.primitives.watching.pacing import each, slices
from folkmoot.primitives.watching.watch import WatchBacklog

if TYPE_CHECKING:
    from folkmoot.client.client import ResourceHandle

_ENTRY_BYTES = 250
"""The approximate memory that a view uses for each key, apart from the key and encoded value."""

_Row = tuple[bytes, int]
"""An encoded value and its version."""


def _size(key: str, data: bytes) -> int:
    return len(key) + len(data) + _ENTRY_BYTES


def _total_size(keys: Collection[str], data: Iterable[bytes]) -> int:
    return sum(map(len, keys)) + sum(map(len, data)) + _ENTRY_BYTES * len(keys)


def _row_of(event: Event) -> _Row:
    return event.payload[1], event.index


async def _read_columns(
    resource: ResourceHandle, since: int, args: tuple[str, str, str | None, int]
) -> tuple[Any, int]:
    """Read a page as (keys, values, versions, whether there are more), with its index."""
    if resource.client.core.feature_level >= VERSION_PAGE_LEVEL:
        return await read_after(resource, since, MapMachine.folkmoot_version_page, *args)
    page, index = await read_after(resource, since, MapMachine.folkmoot_entry_page, *args)
    keys, rows, more = page
    return (keys, [row[0] for row in rows], [row[1] for row in rows], more), index


class MapCopy:
    """The local data of a view of a map, set, value, registry or group."""

    def __init__(self, source: MapSource[Any], max_bytes: int | None) -> None:
        self.events, self.filter = source.events, source.filter
        self.overflow = ""
        """Why the contents do not fit into `max_bytes`. Empty while they fit."""
        self._source = source
        self._max_bytes = None if max_bytes is None else integer(max_bytes, "max_bytes", 1)
        self.clear()

    def clear(self) -> None:
        """Drop the contents. The states that were returned earlier keep theirs."""
        self._items: dict[str, Any] = {}
        self._data: dict[str, bytes] = {}
        self._versions = Versions({}, {})
        self._state: State | None = None
        self._bytes = 0
        self._codec = self._source.values.name

    @property
    def has_new_codec(self) -> bool:
        """Whether the values must be decoded again."""
        return self._codec != self._source.values.name

    def change(self, event: Event) -> NoReturn:
        """Never called: a view applies batches."""
        raise NotImplementedError(f"a view applies batches, not the single event {event}")

    async def present(self, since: int, backlog: WatchBacklog) -> State:
        """Read the whole range, at an index >= `since`."""
        where, loaded = self._source.where, 0

        async def read_page(start: str, since: int) -> Page[_Row]:
            nonlocal loaded
            args = where.prefix, max(start, where.start), where.stop, PAGE_KEYS_MAX
            (keys, data, versions, more), index = await _read_columns(backlog.resource, since, args)
            loaded += _total_size(keys, data)
            self._check(loaded)
            rows = zip(data, versions, strict=True)
            return zip(keys, rows, strict=True), next_start(keys, more), index

        found = await read_pages(read_page, _row_of, where, since, backlog)
        previous = None if self.has_new_codec else self._state
        self.clear()
        await self._load(map(where.narrow, found.parts()))
        if previous is not None and previous.versions.merged() == self._versions.older:
            self._state, self._items = previous, previous.items
        return self._state_at(found.revision)

    async def apply(self, events: list[Event], revision: int) -> State:
        """Apply all events up to `revision`."""
        if self.has_new_codec:
            stored, versions = self._data, self._versions
            self.clear()
            rows = ((key, (stored[key], versions.of(key))) for key in stored)
            await self._load(map(dict, slices(rows)))
        elif any(map(self._is_affected_by, events)):
            self._items, self._versions = self._items.copy(), self._versions.copy()
        await each(slices(events), self._apply_all)
        return self._state_at(revision)

    def _state_at(self, revision: int) -> State:
        self._check(self._bytes)
        self.overflow = ""
        if self._state is not None and self._state.items is self._items:
            return self._state.at(revision)
        self._state = State(self._items, revision, self._versions)
        return self._state

    async def _load(self, parts: Iterable[dict[str, _Row]]) -> None:
        """Fill an empty copy in steps, yielding to the event loop between them.

        `_data` is filled before `_items`, so that no single step has to resize both dicts.
        """
        loaded: list[dict[str, bytes]] = []

        def add_data(rows: dict[str, _Row]) -> None:
            versions = self._versions.older
            part: dict[str, bytes] = {}
            for key, row in rows.items():
                part[key], versions[key] = row
            self._bytes += _total_size(part, part.values())
            self._data.update(part)
            loaded.append(part)

        def add_items(part: dict[str, bytes]) -> None:
            self._items.update(dict.fromkeys(part, Encoded(part, self._source.values)))

        await each(parts, add_data)
        await each(loaded, add_items)

    def _is_affected_by(self, event: Event) -> bool:
        if event.kind == "cleared":
            return bool(self._data)
        return event.payload[0] in self._source.where

    def _apply_all(self, events: list[Event]) -> None:
        for event in events:
            if event.kind == "set":
                self._set(event.payload[0], event.payload[1], event.index)
            elif event.kind != "cleared":
                self._remove(event.payload[0])
            elif self._data:
                self.clear()

    def _set(self, key: str, data: bytes, version: int) -> None:
        if key in self._source.where:
            old = self._data.get(key)
            self._bytes += _size(key, data) if old is None else len(data) - len(old)
            self._items[key], self._data[key] = Encoded(data, self._source.values), data
            self._versions.recent[key] = version

    def _remove(self, key: str) -> None:
        if key in self._data:
            self._bytes -= _size(key, self._data.pop(key))
            del self._items[key]
            self._versions.recent[key] = 0

    def _check(self, size: int) -> None:
        if self._max_bytes is not None and size > self._max_bytes:
            self.overflow = (
                f"the view of {self._source.resource.name!r} needs at least {size} bytes, but "
                f"max_bytes is {self._max_bytes}: raise max_bytes or cache fewer keys"
            )
            self.clear()
            raise LimitExceeded(self.overflow)
