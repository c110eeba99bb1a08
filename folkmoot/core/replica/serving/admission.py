"""Admission of clients' commands: proposed as they are, or replaced in the log by their error.

Pure: no I/O, no clock, no randomness. Driven by `core/replica/serving/command_gate.py`.

A command that no state could make right (an unknown operation, an argument of the wrong type, out
of range or too large) is refused before it is in the log. But it has a sequence, and those behind
it wait for that: so a MARKER takes its place, a command of the directory that changes nothing and
is answered with the error. `core/replica/storage_full.py` marks what is refused for want of room in
the same way.

THIS IS THE ONLY JUDGEMENT. Apply trusts it, or the same entry would do one thing on a server of one
release and another on the next, where a bound was changed in between. It looks only whether the
machine that it has can be called so, and stops the server where it cannot (`Resource.call`). So
nothing may pass here that was not judged, unless it will not reach a machine.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from folkmoot.core.errors import BadCommand, CommandError
from folkmoot.core.protocol.batch import COMMANDS_HEADER, Group
from folkmoot.core.protocol.client_frames import DIRECTORY, encode_commands
from folkmoot.core.protocol.codec_record import (
    CODEC_KEY,
    CODEC_LEVEL,
    claim_in,
    followed,
    without_claim,
)
from folkmoot.core.protocol.lease_scope import (
    LEASE_LEVEL,
    NEEDS_UPGRADE,
    PROOF_AT,
    acts_for_lease,
)
from folkmoot.core.protocol.levels import PROGRAM, PROGRAM_LEVEL, level_of
from folkmoot.core.protocol.releases import AUTOMATIC_LEVEL
from folkmoot.core.state.access.rule_validation import check_rule
from folkmoot.core.state.leases.commands import LEASE_COMMANDS
from folkmoot.core.state.resources.directory import TOGETHER
from folkmoot.core.state.sessions.table import hash_secret
from folkmoot.transport.codec import pack

if TYPE_CHECKING:
    from folkmoot.core.replica.membership.machine_versions import MemberTypes
    from folkmoot.core.state.machine import LevelRule
    from folkmoot.core.state.multiplexer import Multiplexer
    from folkmoot.core.state.resources.directory import Directory

REASON_MAX = 200
"""Characters of an error in a marker, lest it be larger than what it stands for."""
MANY = 4
"""From so many commands on it is worth looking whether they are alike."""


def admitted(group: Group, state: Multiplexer, members: MemberTypes) -> Group:
    """Return a client's frame with markers for the commands that are wrong.

    Where there are none this server need not check the frame again when it applies it.
    Calls of new features are left to feature_gate.py.
    """
    level = level_of(state.levels, PROGRAM)
    if level < CODEC_LEVEL:
        group = _without_codecs(group)
    if max(map(len, group.decoded)) > 3:
        group = _without_secrets(group)
    found = doubts(group.decoded, state, members)
    if level < LEASE_LEVEL:
        found |= _needing_leases(group.decoded)
    if level < PROGRAM_LEVEL:
        found |= _premature(group.decoded, state, found)
    if not found:
        group.is_checked = True
        return group
    instead = {at: _instead(group.decoded[at], error) for at, error in found.items() if error}
    return marked(group, instead) if instead else group


def _without_codecs(group: Group) -> Group:
    """Drop codec claims and refuse `set_codec`, which some member may not understand."""
    instead: dict[int, list[object]] = {}
    for position, operation in enumerate(group.decoded):
        reference = operation[0]
        if type(reference) is list and CODEC_KEY in reference[3]:
            instead[position] = [[*reference[:3], without_claim(reference[3])], *operation[1:]]
        elif reference == DIRECTORY and operation[1] == "set_codec":
            text = f"'set_codec' needs feature level {CODEC_LEVEL}. Upgrade all members first."
            instead[position] = _instead(operation, BadCommand(text))
    return marked(group, instead) if instead else group


def _without_secrets(group: Group) -> Group:
    """Replace the secret in each lease scope with its hash."""
    instead: dict[int, list[object]] = {}
    for position, operation in enumerate(group.decoded):
        if acts_for_lease(operation):
            reference, name, args, (*scope,) = operation
            scope[PROOF_AT] = hash_secret(scope[PROOF_AT])
            instead[position] = [reference, name, args, scope]
    return marked(group, instead) if instead else group


def _needing_leases(operations: list[Any]) -> dict[int, BadCommand]:
    """Refuse the commands that a member without leases could not apply."""
    return {
        position: BadCommand(NEEDS_UPGRADE)
        for position, one in enumerate(operations)
        if acts_for_lease(one) or (one[0] == DIRECTORY and one[1] in LEASE_COMMANDS)
    }


def wrong_codecs(operations: list[Any], first: int, directory: Directory) -> dict[int, str]:
    """Return the records that admitted commands failed to follow, by sequence number."""
    found, claimed = {}, set()
    for sequence, (reference, *_) in enumerate(operations, first):
        if type(reference) is not list or not reference[3].get(CODEC_KEY):
            continue
        name, claim = reference[0], claim_in(reference[3])
        resource = directory.named(name)
        record = "" if resource is None else resource.codec
        if not claim.follows:
            claimed.add(name)  # it may set the record first
        elif (
            claim.codec != followed(record)
            and not claim.is_repeated
            and (record or name not in claimed)
        ):
            found[sequence] = record
    return found


def _premature(
    operations: list[Any], state: Multiplexer, doubted: Mapping[int, BadCommand | None]
) -> dict[int, BadCommand]:
    """Refuse the valid commands that need a higher feature level, and cannot raise it."""
    directory, in_force = state.directory, level_of(state.levels, PROGRAM)
    found: dict[int, BadCommand] = {}
    if in_force >= AUTOMATIC_LEVEL and not directory.level_rules.may_apply(operations, in_force):
        return found
    for position, (reference, name, args, *_) in enumerate(operations):
        if position in doubted and not isinstance(doubted[position], _NewerVersion):
            continue
        rule = command_rule(directory, reference, name)
        if rule is None or (level := rule.level_for(args)) <= in_force:
            continue
        if level <= AUTOMATIC_LEVEL:
            text = f"This call of {name!r} needs feature level {level}. Upgrade all members first."
            found[position] = BadCommand(text)
        elif not rule.feature:
            text = f"{name!r} needs feature level {level}: run `folkmoot upgrade finish`"
            found[position] = BadCommand(text)
    return found


def command_rule(directory: Directory, reference: list[Any] | int, name: str) -> LevelRule | None:
    """Return the level rule of a command, if it has one and its resource was not deleted."""
    rules = directory.level_rules.by_command
    if isinstance(reference, list):
        return rules.get((reference[1], name))
    resource = directory.numbered(reference)
    return None if resource is None else rules.get((resource.type_name, name))


def refusal(error: CommandError) -> list[object]:
    """Return the marker that answers with BadCommand and this error's message."""
    return [DIRECTORY, "refuse", [str(error)[:REASON_MAX]]]


def _instead(operation: list[Any], error: BadCommand) -> list[object]:
    """Return what stands in the log for a command that may not."""
    if isinstance(error, _NewerVersion):
        reference, command, args, *fence = operation
        if type(reference) is list:
            reference = _in_version(reference, error.version)
        else:
            args = _in_version(args, error.version)
        return [reference, command, args, *fence]
    return refusal(error)


def marked(group: Group, markers: Mapping[int, list[object]]) -> Group:
    """Return a client's frame with markers in the place of some commands."""
    operations = [markers.get(at, operation) for at, operation in enumerate(group.decoded)]
    session_id, first, low_water, event_index = COMMANDS_HEADER.unpack_from(group.payload)
    payload = encode_commands(session_id, first, low_water, event_index, operations)
    return Group(group.kind, group.count, payload, operations)


def _in_version(reference: list[object], version: int) -> list[object]:
    name, type_name, _, config = reference
    return [name, type_name, version, config]


class _NewerVersion(BadCommand):
    """A resource exists in `version`, and is asked for in one that is not available yet.

    It is found all the same. But if it is deleted before the command is applied, the command makes
    a new one: so it asks for the version that all know.
    """

    def __init__(self, version: int) -> None:
        super().__init__(f"version {version} is asked for, until all members know the newer one")
        self.version = version


def doubts(
    operations: list[Any], state: Multiplexer, members: MemberTypes
) -> dict[int, BadCommand | None]:
    """Find those commands that no state could make right, each with the reason.

    None: it will not reach a machine, as its resource was deleted; apply says so.
    """
    directory, differing = state.directory, members.differing
    found: dict[int, BadCommand | None] = {}
    alone: dict[int, BadCommand | None] = {}
    """What stands behind a marker that is wrong: each would be done by itself."""
    if len(operations) >= MANY and not differing and _are_alike(operations, directory):
        return found
    known = directory.resources.get
    for position, operation in enumerate(operations):
        reference = operation[0]
        try:
            resource = known(reference) if type(reference) is int else None
            if resource is not None and (command := resource.commands.get(operation[1])):
                command.check(operation[2])  # the usual, in place
                if differing:
                    members.check_call(resource.type_name, command, operation[2])
            elif type(reference) is list:
                _judge_by_name(directory, members, *operation[:3])
            elif not _is_judged(state, members, *operation[:3]):
                found[position] = None
            elif reference == DIRECTORY and operation[1] == TOGETHER:
                behind = behind_marker(operations, position)
                _judge_together(directory, operations[behind.start : behind.stop])
        except BadCommand as error:
            found[position] = error
            if operation[:2] == [DIRECTORY, TOGETHER]:
                alone |= dict.fromkeys(behind_marker(operations, position), error)
    return found | alone


def _are_alike(operations: list[Any], directory: Directory) -> bool:
    """Say of a frame that asks one thing of one resource again and again that it is right.

    False: its commands are to be looked at one by one.
    """
    if operations[0][0] != operations[1][0]:
        return False
    references, names, calls, *_ = zip(*operations, strict=False)
    reference, name, count = references[0], names[0], len(operations)
    if type(reference) is not int or references.count(reference) < count:
        return False
    is_for_leases = reference == DIRECTORY and name in LEASE_COMMANDS  # others need more checks
    resource = directory.itself if is_for_leases else directory.resources.get(reference)
    command = None if resource is None else resource.commands.get(name)
    return command is not None and names.count(name) == count and command.fits_all(calls)


def _judge_by_name(
    directory: Directory, members: MemberTypes, reference: list[Any], name: str, args: list[object]
) -> None:
    resource_name, type_name, version, config = reference
    if CODEC_KEY in config:
        claim_in(config)
        config = without_claim(config)
    directory.types.check(resource_name, type_name, version, config)
    command = directory.types.command(resource_name, type_name, name)
    command.check(args)
    members.check_call(type_name, command, args)
    _check_made(directory, members, resource_name, type_name, version, config)


def _is_judged(
    state: Multiplexer, members: MemberTypes, resource_id: int, name: str, args: list[Any]
) -> bool:
    """Check a command by id; False: there is no machine to check it by, nor will there be."""
    if resource_id > state.index:
        # 1. a client guesses the id that its next entry will have, and commands nonsense of it
        # 2. unjudged in the log, behind the entry that makes the resource, it would stop all
        # No honest client comes here: it has its ids from answers, and is served behind those.
        raise BadCommand(f"there is no resource {resource_id} yet: open it by name")
    directory = state.directory
    resource = directory.numbered(resource_id)
    if resource is None:
        return False
    if resource.fault is None:
        command = resource.command(name)
    else:  # it may be sound elsewhere, or when a server with a mended machine applies this again
        directory.types.check_type(resource.type_name, resource.version)
        command = directory.types.command(resource.name, resource.type_name, name)
    command.check(args)
    members.check_call(resource.type_name, command, args)
    if resource is directory.itself and name == "open":
        directory.types.check(*args)
        if CODEC_KEY in args[3]:
            raise BadCommand(f"'open' takes no {CODEC_KEY}: send it with a command by name")
        _check_made(directory, members, *args)
    elif resource is directory.itself and name == "set_rules":
        check_rule(*args)
    return True


def behind_marker(operations: list[Any], position: int) -> range:
    """Return the positions of the commands that a marker is for."""
    count = next(iter(operations[position][2]), 0)
    count = count if type(count) is int and count > 0 else 0
    return range(position + 1, min(position + 1 + count, len(operations)))


def _judge_together(directory: Directory, operations: list[Any]) -> None:
    """Check what follows a marker: commands of types that can be tried."""
    for operation in operations:
        reference, name = operation[0], operation[1]
        resource = directory.resources.get(reference) if type(reference) is int else None
        type_name = reference[1] if type(reference) is list else resource and resource.type_name
        if type_name and not directory.types.can_be_tried(type_name):
            raise BadCommand(
                f"{name!r} of a {type_name} is not done together with others: the class of its "
                "machine does not itself say `can_be_tried = True`"
            )


def _check_made(
    directory: Directory,
    members: MemberTypes,
    name: str,
    type_name: str,
    version: int,
    config: dict[str, object],
) -> None:
    """Check what a command by name may make: also where the resource exists, as it may be deleted
    before the command is applied.
    """
    if version > 1 and type_name in directory.types.built_in_levels:
        allowed = max(directory.types.automatic_levels[type_name], members.level(type_name))
        if version > allowed:  # a resource of that version would lock out the previous release
            _check_made(directory, members, name, type_name, allowed, config)
            raise _NewerVersion(allowed)
    found = directory.named(name)
    if found is None or found.type_name != type_name:
        members.check(type_name, version)
        directory.types.check_machine(type_name, config)
        members.check_settings(type_name, config)
        return
    if (config or found.config) and pack(found.config) != pack(config):  # packed, as True == 1
        directory.types.check_machine(type_name, config)
        members.check_settings(type_name, config)
    if found.version < version:
        try:
            members.check(type_name, version)
        except BadCommand:
            raise _NewerVersion(found.version) from None
