"""The tree's replicated half: a map whose keys are paths, "/a/b", of which none lacks its parent.

Pure: no I/O, no clock, no randomness. `tree.py` is the other half, and checks the paths.

    commands   those of a map, which look at no parent, and
               grow(path, value, owner) -> revision, or nil where it is there
               cut(path, deep) -> [revision, how many nodes], or nil where it is absent
               cut_leaf(path, if_version) -> the same
    queries    those of a map; children(path, after) -> [names, whether there are more]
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
"""Names that one page looks at: children, and what is below nodes that are not there."""
NO_PARENT_ENDING = " first"
"""By this the proxy knows that `grow` missed a parent. No path can imitate a message's end."""


class TreeMachine(MapMachine):
    """Nodes by their paths. The root, "", needs no node."""

    type_name = "tree"
    can_be_tried = True
    is_proven = True

    def keys_of(self, name: str, args: list[Any]) -> Collection[str] | None:
        """Return the nodes of a command that looks at no others: a new one needs its parent."""
        if name == "grow" and not any(args[2:]):
            return [args[0], args[0].rpartition("/")[0]]
        return super().keys_of(name, args)

    @command
    def grow(self, context: Context, path: Key, value: Value, owner: Owner = NOBODY) -> int | None:
        """Make a node, whose parent is there and owned by nobody."""
        parent = path.rpartition("/")[0]
        if parent and parent not in self._values:
            raise ConditionFailed(f"{path!r} has no parent: make {parent!r}{NO_PARENT_ENDING}")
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
        """Remove a node: alone, if it has no children, or `deep`, with all below it."""
        if path not in self._values:
            return None
        below = path + "/"
        walk = takewhile(lambda key: key.startswith(below), self._keys.walk(below))
        nodes = list(islice(walk, CLEAR_KEYS_MAX + 1 if deep else 1))
        if nodes and not deep:
            raise ConditionFailed(f"{path!r} has children: delete it with them")
        context.worked(len(nodes))  # here, as it may be refused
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
        """Return the names of a node's children behind `after`, in order, as one page, and behind
        what to look for more: "" where there are none.

        It jumps over what is below them.
        """
        below, names = path + "/", dict[str, None]()
        start = below + after + "\0" if after else below
        last, looked, size_bytes = after, 0, 0
        while (key := next(self._keys.walk(start), None)) is not None and key.startswith(below):
            name, slash, _ = key[len(below) :].partition("/")
            looked += 1
            is_full = len(names) >= PAGE_KEYS_MAX or size_bytes > PAGE_BYTES_MAX
            if last > after and (is_full or looked > LOOKED_MAX):
                return list(names), last
            if not slash and name > last:
                names[name] = None
                size_bytes += len(name)
            start = f"{below}{name}0" if slash else key + "\0"  # "0" comes behind "/"
            last = max(last, name)  # what is below "a" comes behind "a!"
        return list(names), ""
