"""The machines that the other members know, so that no entry comes to one that cannot apply it.

Pure: no I/O, no clock, no randomness. A server stops at an entry that creates a resource of a type
that it does not know (`CommandRunner`), or that calls a machine as the one that it has cannot be
called (`Resource.call`). So the server that a client is connected to refuses such a command before
it is in the log, if it has heard from a member that does not know the type or the call.

    1. member 1 was started with a new machine, 2 and 3 were not yet.
    2. a client of member 1 creates a resource of its type, or uses a command that only the new
       version has: without this, 2 and 3 would stop.

Each member says what it knows when another one connects to it (WELCOME), so also after each start.
One that is away holds no client up, nor does one that was never heard: should it lack the type or
the command when it comes back, it alone stops, and says which machine it is to be started with.
Only if a majority was started without it the command waits for them: they would all stop. Once
one member is known to lack it, those that were never heard count towards that majority.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import Any

from folkmoot.core.errors import BadCommand
from folkmoot.core.levels import Levels
from folkmoot.core.state.signature import Operation
from folkmoot.core.types import NodeId

Calls = Mapping[str, Mapping[str, Sequence[Any]]]
"""How commands are called, by type and name: see `Operation.shape`."""


class MemberTypes:
    """The machines that each other member has named last, and whether it is there."""

    def __init__(self, calls: Calls | None = None) -> None:
        """`calls` are this server's own."""
        self._others: Collection[NodeId] = ()
        self._calls = calls or {}
        self._known: dict[NodeId, Mapping[str, int]] = {}
        self._called: dict[NodeId, Calls] = {}
        self._away: set[NodeId] = set()
        self._linked: dict[NodeId, tuple[Mapping[str, int], Calls | None]] = {}
        """What was said on each link that is up. It is said only once, and a link may outlast a
        configuration without its member: a removal that is rolled back, or an old entry.
        """
        self.differing: set[tuple[str, str]] = set()
        """The commands (type, name) that some member lacks, or has otherwise. Mostly there are
        none, and then `check_call` need not be asked.
        """

    def follow(self, others: Collection[NodeId]) -> None:
        """Heed these members, and no one else: the others have left."""
        self._others = others
        for known in (self._known, self._called):
            for node_id in known.keys() - set(others):
                del known[node_id]
        self._away.intersection_update(others)
        for node_id in sorted((self._linked.keys() & others) - self._known.keys()):
            self.heard(node_id, *self._linked[node_id])
        self._compare()

    def heard(
        self, node_id: NodeId, versions: Mapping[str, int], calls: Calls | None = None
    ) -> None:
        """Note the types of a member, each with the highest version that it knows, and its calls.

        One that tells none is an earlier release, and might know all.
        """
        self._away.discard(node_id)
        self._linked[node_id] = versions, calls
        if versions:
            self._known[node_id] = versions
        if calls:
            self._called[node_id] = calls
        self._compare()

    def _compare(self) -> None:
        self.differing = {
            (type_name, name)
            for theirs in self._called.values()
            if theirs != self._calls
            for type_name in self._calls.keys() & theirs.keys()
            for name, shape in self._calls[type_name].items()
            if theirs[type_name].get(name) != shape
        }

    def known_by_all(self, own: Levels) -> Levels:
        """Return what every member knows; nothing while one of them is away: it may come back with
        an earlier version.
        """
        if not self._known.keys() - self._away >= set(self._others):
            return {}
        known = [self._known[node_id] for node_id in self._others]
        return {
            name: min([level, *(one.get(name, 0) for one in known)]) for name, level in own.items()
        }

    def left(self, node_id: NodeId) -> None:
        """Note that a member is away: it may know more when it comes back."""
        self._away.add(node_id)
        self._linked.pop(node_id, None)

    def check(self, type_name: str, version: int) -> None:
        """Raise BadCommand where a member is known not to know a type, or that version of it."""
        lacking = [
            node_id
            for node_id, versions in sorted(self._known.items())
            if versions.get(type_name, 0) < version
        ]
        self._refuse(lacking, f"version {version} of resource type {type_name!r}")

    def check_call(self, type_name: str, command: Operation, args: Sequence[object]) -> None:
        """Raise BadCommand where a member is known not to have a command, or not for such `args`.

        One that has it with fewer arguments takes the calls that need no more.
        """
        if (type_name, command.name) not in self.differing:
            return
        ours, count = command.shape(), len(args)
        lacking = []
        for node_id, calls in sorted(self._called.items()):
            theirs = calls.get(type_name, {command.name: ours}).get(command.name)
            if not theirs or theirs[0] > count or theirs[1 : count + 1] != ours[1 : count + 1]:
                lacking.append(node_id)
        self._refuse(lacking, f"this call of {command.name!r} of resource type {type_name!r}")

    def _refuse(self, lacking: list[NodeId], what: str) -> None:
        """Raise BadCommand where the members that lack something would have to stop at it."""
        if not lacking:
            return
        may_lack = len(lacking) + len(self._others - self._known.keys())
        if self._away.issuperset(lacking) and 2 * may_lack <= len(self._others):
            return
        node_id = min(set(lacking) - self._away, default=lacking[0])
        raise BadCommand(
            f"member {node_id} does not know {what}: "
            "start it with the machine that this server has (--machine)"
        )
