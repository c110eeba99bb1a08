"""The log of one machine whose retention is ENTRIES, and its compaction, in a few lines.

It keeps each command's entry, and which of its items live; a machine is restored from exactly that,
as it is on a server that starts from a compacted log.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from itertools import islice
from typing import Any

import attrs

from folkmoot.core.protocol.snapshot_data import ONE
from folkmoot.core.state.applying.context import ITEMS_MAX
from folkmoot.core.state.applying.context_checks import check_item_count
from folkmoot.core.state.deadlines import Deadlines
from folkmoot.core.state.machine import Machine, Retention
from folkmoot.core.state.resources.owned_items import OwnedItems
from folkmoot.transport.codec import pack, unpack

Item = tuple[int, int]
"""index, ordinal"""

TRIED_MAX = 50
"""Items of which `useless` tries whether anything depends on them."""


def checked_deadline(key: str, time: int) -> int:
    """Return the time that a server would store for a deadline, or raise as it would."""
    deadlines = Deadlines()
    deadlines.set(0, key, time)
    return deadlines.get(0, key) or 0


def new_machine(kind: type[Machine], config: Mapping[str, Any]) -> Machine:
    """Create a machine from a decoded copy of its configuration, as a server does."""
    return kind(unpack(pack(dict(config))))


@attrs.define
class _RestoreContext:
    """What `restore_item` sees."""

    deadlines: dict[str, int]
    index: int = 0
    time: int = 0
    session: int = 0

    def set_deadline(self, key: str, time: int) -> None:
        assert key not in self.deadlines, (
            f"two items that live, one of entry {self.index}, set the deadline {key!r}: the older "
            "one was not superseded"
        )
        self.deadlines[key] = checked_deadline(key, time)


@attrs.define
class MachineLog:
    """Entries, packed as they would be on disk, and the ordinals of their items that live."""

    kind: type[Machine]
    entries: dict[int, bytes] = attrs.field(factory=dict)
    live: dict[int, set[int]] = attrs.field(factory=dict)
    owner: int | None = None
    """The entry whose command is running and may still retain."""
    _owned: OwnedItems = attrs.field(factory=OwnedItems, init=False, eq=False)
    """The server's record of the same items, kept for its checks."""

    def begin(self, index: int, time: int, session: int, name: str, args: Any) -> None:
        """Come to a command."""
        if self.kind.retention is Retention.ENTRIES:
            self.entries[index] = pack([time, session, name, args])
            self.owner = index

    def end(self) -> None:
        """Be done with it: it can retain no more."""
        self.owner = None

    def retain(self, index: int, count: int) -> None:
        """Let the entry own items."""
        assert self.owner == index, "retain() is called once in a command of an ENTRIES machine"
        assert count > 0, f"retain({count})"
        check_item_count(count, ITEMS_MAX)
        self._owned.add(index, count)
        self.owner = None
        self.live[index] = set(range(count))

    def restate(self, index: int, name: str, args: Any) -> None:
        """Keep the entry as another operation."""
        assert index in self.live, f"restate() at {index}, which owns nothing: retain() first"
        time, session, *_ = unpack(self.entries[index])
        self.entries[index] = pack([time, session, name, args])

    def supersede(self, index: int, ordinal: int) -> None:
        """End an item."""
        assert ordinal in self.live.get(index, ()), (
            f"supersede({index}, {ordinal}): it was never retained, or is superseded already"
        )
        self._owned.remove(index, ordinal)
        self.live[index].remove(ordinal)
        if not self.live[index]:
            del self.live[index]

    def items(self) -> list[Item]:
        """Return all that live."""
        return [(index, ordinal) for index in sorted(self.live) for ordinal in self.ordinals(index)]

    def ordinals(self, index: int) -> list[int]:
        """Return those of one entry."""
        return sorted(self.live[index])

    def trim(self) -> None:
        """Compact: drop what is dead, and of the rest what nobody needs."""
        for index in list(self.entries):
            if index not in self.live:
                del self.entries[index]
                continue
            time, session, name, args = unpack(self.entries[index])
            before = pack(args)
            trimmed = self.kind.trim(name, args, self.ordinals(index))
            assert pack(args) == before, f"trim() of {name} changed its arguments"
            self.entries[index] = pack([time, session, *trimmed])

    def restore(
        self, config: Mapping[str, Any], remainder: bytes | None, before: Item | None = None
    ) -> tuple[Machine, dict[str, int]]:
        """Make a machine from what lives; return it with the deadlines that it set.

        Of the entry of the item `before`, only the ordinals below that are used.
        """
        machine = new_machine(self.kind, config)
        context = _RestoreContext({})
        if remainder is not None:
            machine.restore_remainder(unpack(remainder))
        for index in sorted(self.live):
            context.index = index
            context.time, context.session, name, args = unpack(self.entries[index])
            ordinals = self.ordinals(index)
            if before is not None and index == before[0]:
                ordinals = [one for one in ordinals if one < before[1]]
            if ordinals:
                machine.restore_item(context, name, args, ONE if ordinals == [0] else ordinals)
        return machine, context.deadlines

    def useless(self, config: Mapping[str, Any], remainder: bytes | None) -> Iterable[Item]:
        """Return items that add nothing to those before them: they would live for ever."""
        for index, ordinal in islice(self.items(), TRIED_MAX):
            with_it = self._state(config, remainder, (index, ordinal + 1))
            if with_it and with_it == self._state(config, remainder, (index, ordinal)):
                yield index, ordinal

    def _state(
        self, config: Mapping[str, Any], remainder: bytes | None, before: Item
    ) -> bytes | None:
        """Return all that the machine is then, or None where it cannot do without the rest."""
        try:
            machine, deadlines = self.restore(config, remainder, before)
            return pack([machine.snapshot(), sorted(deadlines.items())])
        except Exception:  # noqa: BLE001 - half an entry may be more than a machine can take
            return None
