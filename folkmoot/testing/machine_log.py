"""A minimal log, with compaction, for testing a machine that uses `Retention.ENTRIES`.

The log stores each command's entry, and tracks which of its items are live: retained and not yet
superseded. A machine is restored from only those items and its remainder, as on a server that
starts from a compacted log.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from itertools import islice
from typing import Any

import attrs

from folkmoot.core.protocol.codec import pack, unpack
from folkmoot.core.protocol.snapshot_data import ONE
from folkmoot.core.state.applying.context import ITEMS_MAX
from folkmoot.core.state.applying.context_checks import check_item_count
from folkmoot.core.state.deadlines import Deadlines
from folkmoot.core.state.machine import Machine, Retention
from folkmoot.core.state.resources.owned_items import OwnedItems

Item = tuple[int, int]
"""Identifies a retained item by its entry's log index and its ordinal within that entry."""

TRIED_MAX = 50
"""Maximum number of live items that `MachineLog.useless` examines."""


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
    """The context that is passed to a machine's `restore_item`."""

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
    """One machine's encoded log entries, and which of their items compaction must keep.

    An item is a part of the state that an entry created, and is numbered by an ordinal. It is live
    from `retain` until `supersede`.
    """

    kind: type[Machine]
    entries: dict[int, bytes] = attrs.field(factory=dict)
    live: dict[int, set[int]] = attrs.field(factory=dict)
    owner: int | None = None
    """The index of the running command's entry, or None if `retain` may not be called now."""
    _owned: OwnedItems = attrs.field(factory=OwnedItems, init=False, eq=False)
    """A copy of `live` in the server's own data structure, so that its checks also run here."""

    def begin(self, index: int, time: int, session: int, name: str, args: Any) -> None:
        """Record the entry of a command that is about to run, if the machine retains entries."""
        if self.kind.retention is Retention.ENTRIES:
            self.entries[index] = pack([time, session, name, args])
            self.owner = index

    def end(self) -> None:
        """Finish the current command, after which it can no longer call `retain`."""
        self.owner = None

    def retain(self, index: int, count: int) -> None:
        """Keep the running command's entry until each of its `count` items is superseded."""
        assert self.owner == index, "retain() is called once in a command of an ENTRIES machine"
        assert count > 0, f"retain({count})"
        check_item_count(count, ITEMS_MAX)
        self._owned.add(index, count)
        self.owner = None
        self.live[index] = set(range(count))

    def restate(self, index: int, name: str, args: Any) -> None:
        """Replace the command that is stored in a retained entry."""
        assert index in self.live, f"restate() at {index}, which owns nothing: retain() first"
        time, session, *_ = unpack(self.entries[index])
        self.entries[index] = pack([time, session, name, args])

    def supersede(self, index: int, ordinal: int) -> None:
        """Mark a live item as no longer needed."""
        assert ordinal in self.live.get(index, ()), (
            f"supersede({index}, {ordinal}): it was never retained, or is superseded already"
        )
        self._owned.remove(index, ordinal)
        self.live[index].remove(ordinal)
        if not self.live[index]:
            del self.live[index]

    def items(self) -> list[Item]:
        """Return `(index, ordinal)` for each item that is retained and not superseded, in order."""
        return [(index, ordinal) for index in sorted(self.live) for ordinal in self.ordinals(index)]

    def ordinals(self, index: int) -> list[int]:
        """Return the sorted numbers of the items that entry `index` created and still retains."""
        return sorted(self.live[index])

    def trim(self) -> None:
        """Compact the log: drop entries without live items, and let the machine trim the rest."""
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
        """Restore a new machine from the live items, and return it with the deadlines that it set.

        If `before` is given, that item and the later items of the same entry are left out.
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
        """Yield live items that make no difference to the restored machine.

        The machine has probably forgotten to supersede them, so they would stay in the log forever.
        Only the first TRIED_MAX live items are examined.
        """
        for index, ordinal in islice(self.items(), TRIED_MAX):
            with_it = self._state(config, remainder, (index, ordinal + 1))
            if with_it and with_it == self._state(config, remainder, (index, ordinal)):
                yield index, ordinal

    def _state(
        self, config: Mapping[str, Any], remainder: bytes | None, before: Item
    ) -> bytes | None:
        """Return the encoded state and deadlines that `restore` produces, or None if it fails."""
        try:
            machine, deadlines = self.restore(config, remainder, before)
            return pack([machine.snapshot(), sorted(deadlines.items())])
        except Exception:  # noqa: BLE001  # a machine need not accept a partial entry
            return None
