"""The machines that the other members know, so that no entry comes to one that cannot apply it.

Pure: no I/O, no clock, no randomness. A server stops at an entry that creates a resource of a type
that it does not know (`CommandRunner`), or that calls a machine as the one that it has cannot be
called (`Resource.call`). So the server that a client is connected to refuses such a command before
it is in the log, unless something speaks for each other member:

    its link is up      what it has said on that link (WELCOME)
    it is not           what the configuration says is in force (core/protocol/levels.py)

Silence says nothing, as a server that has just started cannot tell which of its commands are new:

    1. members 1 and 2 of five are upgraded; 2 has reached only 1 so far.
    2. a client of 2 uses a command that only the new version has: 3, 4 and 5 would stop.

So a member that is away holds up what is new, and nothing else. Only one that goes back behind what
is in force can meet an entry that it lacks: it stops, and says what it is to be started with.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from folkmoot.core import lazy_attrs
from folkmoot.core.errors import BadCommand
from folkmoot.core.protocol.levels import (
    PROGRAM,
    SETTING,
    Calls,
    Levels,
    Shapes,
    calls_of,
    checksums,
    forms,
    joined,
    level_of,
    replaced_types,
)
from folkmoot.core.raft import Configuration
from folkmoot.core.state.contract.signature import Operation
from folkmoot.core.state.resources.level_rules import LevelRules
from folkmoot.core.types import NodeId


@lazy_attrs.frozen
class _Said:
    """What a member has said of its machines."""

    versions: Mapping[str, int]
    """The highest of each type. Empty: it is an earlier release, and might know all."""
    calls: Calls


class MemberTypes:
    """What the other members know: by their own word, or by that of the log."""

    def __init__(self, shapes: Shapes | None = None, rules: LevelRules | None = None) -> None:
        """`shapes` and `rules` are this server's own."""
        self._rules = rules or LevelRules({})
        self._shapes = shapes or {}
        self._own = calls_of(self._shapes)
        self._others: Sequence[NodeId] = ()
        self._levels: Levels = {}
        self._in_force = self._own
        self._linked: dict[NodeId, _Said] = {}
        """What was said on each link that is up. It is said only once, and a link may outlast a
        configuration without its member: a removal that is rolled back, or an old entry.
        """
        self.differing: dict[tuple[str, str, int], NodeId] = {}
        """The calls (type, command, count of arguments) that a member may lack, and which one.
        Mostly there are none, and then `check_call` need not be asked.
        """
        self.begins_list = False
        """Whether a cluster that lists no calls, as one made by 0.1.0, comes to list them. A server
        sets it; simulated clusters mostly do without, as the list is larger than their logs.
        """

    def follow(self, own: NodeId, present: Configuration, committed: Configuration) -> None:
        """Heed what is in force, and the other members: also one whose removal may be undone."""
        self._others = sorted({*present.members, *committed.members} - {own})
        self._levels, self._in_force = present.levels, present.calls or self._own
        self._compare()

    def heard(
        self, node_id: NodeId, versions: Mapping[str, int], shapes: Shapes | None = None
    ) -> None:
        """Note the types of a member, each with the highest version that it knows, and calls."""
        is_alike = not shapes or shapes == self._shapes
        self._linked[node_id] = _Said(versions, self._own if is_alike else calls_of(shapes or {}))
        self._compare()

    def left(self, node_id: NodeId) -> None:
        """Note that a member is away: it may come back with more, or with less."""
        self._linked.pop(node_id, None)
        self._compare()

    def _compare(self) -> None:
        self.differing = {}
        for node_id in self._others:
            said = self._linked.get(node_id)
            theirs = self._in_force if said is None else said.calls
            for type_name, own in self._own.items():
                # One without the type has stopped where the resource was made: see `check`.
                known = theirs.get(type_name, self._in_force.get(type_name, b""))
                if known != own:
                    self._note_lacking(node_id, type_name, checksums(known))

    def _note_lacking(self, node_id: NodeId, type_name: str, known: set[bytes]) -> None:
        for name, count, checksum in forms(self._shapes[type_name]):
            if checksum not in known:
                self.differing.setdefault((type_name, name, count), node_id)

    def _said_by_all(self) -> list[_Said] | None:
        """Return what the others say; None while one is away, or does not tell."""
        said = [self._linked[node_id] for node_id in self._others if node_id in self._linked]
        return said if sum(bool(one.versions) for one in said) == len(self._others) else None

    def known_by_all(self, own: Levels) -> Levels:
        """Return what every member knows; nothing while one of them is away: it may come back with
        an earlier version. Nothing either while they disagree on which types are custom.
        """
        said = self._said_by_all()
        if said is None or any(replaced_types(one.versions) != replaced_types(own) for one in said):
            return {}
        return {
            name: min([level, *(one.versions.get(name, 0) for one in said)])
            for name, level in own.items()
        }

    def level(self, type_name: str) -> int:
        """Return the version of a type that is in force."""
        return level_of(self._levels, type_name)

    def obstacle(self, levels: Levels) -> str:
        """Say which member keeps these levels from being put in force, and what to do about it."""
        for node_id in self._others:
            said = self._linked.get(node_id)
            if said is None:
                return (
                    f"member {node_id} is unreachable and may run an older release: "
                    "start it, or remove it"
                )
            if any(said.versions.get(name, 0) < level for name, level in levels.items()):
                return f"member {node_id} runs an older release: upgrade it"
        return ""

    def calls_due(self, present: Calls, levels: Levels) -> Calls:
        """Return the calls to put in force with `levels`, in the place of `present`."""
        return self._rules.calls_at(level_of(levels, PROGRAM), self._common_calls(present))

    def _common_calls(self, present: Calls) -> Calls:
        """Return the calls that the members have, where `present` are in force.

        One comes when all members have it, and goes when none has: were it to go with the first
        member that is started without it by mistake, those who use it would be held up.
        """
        said = self._said_by_all()
        if said is None or not (present or (said and self.begins_list)):
            return present
        members = [self._own, *(one.calls for one in said)]
        if members.count(self._own) == len(members):
            return self._own
        due = {}
        for type_name in sorted({name for one in members for name in one}):
            each = [checksums(one.get(type_name, b"")) for one in members]
            if type_name in present or all(type_name in one for one in members):
                kept = checksums(present.get(type_name, b"")) & set.union(*each)
                due[type_name] = joined(kept | set.intersection(*each))
        return due

    def lacking(self, present: Calls, calls: Calls) -> str:
        """Say what a newcomer with `calls` lacks of those in force, or about to be, if anything."""
        for type_name, listed in sorted(self.calls_due(present, self._levels).items()):
            missing = checksums(listed) - checksums(calls.get(type_name, b""))
            if type_name not in calls:
                return f"machine {type_name!r} is in force, and is not known here"
            if missing:
                own = forms(self._shapes.get(type_name, {}))
                name = next((repr(name) for name, _, one in own if one in missing), "a command")
                return (
                    f"{name} of machine {type_name!r} is in force, and is missing or differs here"
                )
        return ""

    def check(self, type_name: str, version: int) -> None:
        """Raise BadCommand where a member may not know a type, or that version of it."""
        in_force = level_of(self._levels, type_name) if type_name in self._in_force else 0
        for node_id in self._others:
            said = self._linked.get(node_id)
            if said is None:
                is_lacking = in_force < version
            else:
                is_lacking = bool(said.versions) and said.versions.get(type_name, 0) < version
            if is_lacking:
                raise self._refusal(node_id, f"version {version} of resource type {type_name!r}")

    def check_call(self, type_name: str, command: Operation, args: Sequence[object]) -> None:
        """Raise BadCommand where a member may not have a command, or not for such `args`.

        One that has it with fewer arguments takes the calls that need no more.
        """
        node_id = self.differing.get((type_name, command.name, len(args)))
        if node_id is not None:
            if type_name not in self._in_force:
                self.check(type_name, 1)  # where all of it is missing, that says more
            what = f"this call of {command.name!r} of resource type {type_name!r}"
            raise self._refusal(node_id, what)

    def check_settings(self, type_name: str, config: Mapping[str, object]) -> None:
        """Raise BadCommand where a member may not have a setting: it could not make the machine."""
        for name in config:
            node_id = self.differing.get((type_name, SETTING + name, 1))
            if node_id is not None:
                raise self._refusal(node_id, f"setting {name!r} of resource type {type_name!r}")

    def _refusal(self, node_id: NodeId, what: str) -> BadCommand:
        how = "does not know" if node_id in self._linked else "is away, and may not know"
        return BadCommand(
            f"member {node_id} {how} {what}: "
            "start it with the newest version of that machine (--machine), or of Folkmoot"
        )
