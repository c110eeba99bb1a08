"""The tree's state machine: a map whose keys are paths, such as "/a/b".

Pure: no I/O, no clock, no randomness. The proxy, in `tree.py`, validates the paths.

The state and events are those of `maps/map_machine.py`. The tree adds these operations:

    commands   grow(path, value, owner) -> revision, or nil if the node exists
               cut(path, deep) -> [revision, number of nodes removed], or nil if the node is absent
               cut_leaf(path, if_version) -> the same
    queries    children(path, after) -> [names, `after` for the next page or ""]

These commands keep two invariants: every node's parent exists, and an owned node has no children.
The inherited map commands check neither, so the proxy uses them only to change existing nodes.
"""

from __future__ import annotations

from collections.abc import Collection
from itertools import islice, takewhile
from typing import Any

from folkmoot.core.errors import ConditionFailed, LimitExceeded
from folkmoot.core.state.contract.signature import Key, Value
from folkmoot.core.state.machine import Context, QueryContext, command, frees, query
from folkmoot.primitives.maps._map_compaction import FOREVER
from folkmoot.primitives.maps.map_machine import (
    ANY,
    CLEAR_KEYS_MAX,
    EVENTS_MAX,
    NOBODY,
    PAGE_BYTES_MAX,
    PAGE_KEYS_MAX,
    MapMachine,
    Owner,
    Version,
)

LOOKED_MAX = 10_000
"""The number of keys after which `children` ends a page, even if the page is not full.

The count includes keys that yield no name, such as the descendants of a missing node.
"""


class TreeMachine(MapMachine):
    """A map from paths to node values. The root, "", always exists and is not stored."""

    type_name = "tree"
    can_be_tried = True
    is_proven = True

    def keys_of(self, name: str, args: list[Any]) -> Collection[str] | None:
        """Return the keys that a command depends on, if known.

        `grow` depends on the node and its parent. For an owned node it also depends on how many
        nodes the session owns, so the result is None.
        """
        if name == "grow" and not any(args[2:]):
            return [args[0], args[0].rpartition("/")[0]]
        return super().keys_of(name, args)

    @command
    def grow(self, context: Context, path: Key, value: Value, owner: Owner = NOBODY) -> int | None:
        """Create a node. Returns the revision, or None if the node exists.

        Raises ConditionFailed if the parent is missing or is owned by a session.
        """
        parent = path.rpartition("/")[0]
        if parent and parent not in self._values:
            raise ConditionFailed(f"{path!r} has no parent: make {parent!r} first")
        if parent in self._owners:
            raise ConditionFailed(f"{parent!r} goes with a session, so it can have no children")
        if path in self._values:
            return None
        revision = self.set(context, path, value, FOREVER, ANY, owner)
        context.restate("set", path, value, FOREVER, ANY, owner)
        return revision

    @command
    @frees
    def cut(self, context: Context, path: str, deep: bool) -> tuple[int, int] | None:
        """Remove a node, and with `deep` its descendants.

        Returns (revision, number of nodes removed), or None if the node is absent. Without `deep`,
        raises ConditionFailed if the node has children. Raises LimitExceeded above `CLEAR_KEYS_MAX`
        descendants or `EVENTS_MAX` watch events.
        """
        if path not in self._values:
            return None
        below = path + "/"
        walk = takewhile(lambda key: key.startswith(below), self._keys.walk(below))
        nodes = list(islice(walk, CLEAR_KEYS_MAX + 1 if deep else 1))
        if nodes and not deep:
            raise ConditionFailed(f"{path!r} has children: delete it with them")
        # Charge the scan to the batch's work budget now, since the checks below may raise.
        context.worked(len(nodes))
        if len(nodes) > CLEAR_KEYS_MAX:
            raise LimitExceeded(
                f"{path!r} has more than {CLEAR_KEYS_MAX} nodes below it: delete some of them first"
            )
        if not self._subscriptions.are_few([path, *nodes], EVENTS_MAX):
            raise LimitExceeded(
                f"{path!r} and what is below it are more than {EVENTS_MAX} events for those who "
                "watch them: delete some nodes first"
            )
        context.accept()
        for node in (*reversed(nodes), path):
            self._remove(context, node, "removed")
        if deep:
            context.folkmoot_note_deletion("delete", len(nodes) + 1)
        return context.index, len(nodes) + 1

    @command
    @frees
    def cut_leaf(self, context: Context, path: str, if_version: Version) -> tuple[int, int] | None:
        """Remove a node if it has this version and no children."""
        if if_version != ANY:
            self._check_version(context, path, if_version)
        return self.cut(context, path, deep=False)

    @query
    def children(self, context: QueryContext, path: str, after: str) -> tuple[list[str], str]:
        """Return one page of a node's child names that sort after `after`, in order.

        Also returns the `after` for the next page, or "" on the last page. The scan skips over each
        child's descendants.
        """
        below, names = path + "/", dict[str, None]()
        start = below + after + "\0" if after else below
        last, scanned, size_bytes = after, 0, 0
        while (key := next(self._keys.walk(start), None)) is not None and key.startswith(below):
            name, slash, _ = key[len(below) :].partition("/")
            scanned += 1
            is_full = len(names) >= PAGE_KEYS_MAX or size_bytes > PAGE_BYTES_MAX
            if last > after and (is_full or scanned > LOOKED_MAX):
                return list(names), last
            if not slash and name > last:
                names[name] = None
                size_bytes += len(name)
            # "0" is the character after "/", so this skips all descendants of `name`.
            start = f"{below}{name}0" if slash else key + "\0"
            # Names can recur out of order: the key "a/b" sorts after its parent's sibling "a!".
            last = max(last, name)
        return list(names), ""
