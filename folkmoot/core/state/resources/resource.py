"""One named resource: its metadata, its machine, and the dispatch of operations to the machine.

Pure: no I/O, no clock, no randomness.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from functools import lru_cache
from typing import Any, Protocol

import attrs

from folkmoot.core import lazy_attrs
from folkmoot.core.errors import BadCommand, CommandError, by_machine, text_of
from folkmoot.core.protocol.codec import pack, pack_checked, unpack
from folkmoot.core.protocol.fault_record import Fault
from folkmoot.core.state.contract.signature import Operation
from folkmoot.core.state.machine import (
    Context,
    Machine,
    QueryContext,
    Retention,
    declares,
    hooks_of,
    is_built_in,
)
from folkmoot.core.state.machine_faults import (
    BrokenMachine,
    FailingName,
    KnownFault,
    MachineFault,
    broken,
)
from folkmoot.core.state.resources.owned_items import NOTHING, OwnedItems
from folkmoot.core.state.resources.session_limits import SessionLimits

UNTRACKED = 1 << 63
"""The `Resource.touched` of a machine whose whole state is rebuilt from retained log entries.

It exceeds every `Changes.period`, so ordinary commands do not mark the resource to be serialized
for the next snapshot.
"""

_shared_config = lru_cache(maxsize=64)(unpack)
"""Decodes a configuration. Equal bytes give the same dict, which many resources can then share."""


class CachedTotal(Protocol):
    """A total that depends on the state of resources (core/state/access/usage.py)."""

    def invalidate(self, term: Any) -> None:
        """Mark the part of the total that `term` identifies as needing to be measured again."""


@lazy_attrs.define(eq=False)
class Resource:
    """A named instance of a state machine.

    - `id` is the index of the entry that created the resource. A name that is deleted and recreated
      gets a new ID.
    - `sessions` has the live and leaving sessions that have the resource in `Session.opened`. A
      successful command opens the resource, so this includes every session that the machine knows.
    - `touched` is `UNTRACKED` if all the machine's state is restored from retained entries.
    - A broken resource has a `BrokenMachine`, which has no operations. Calls check `fault` only
      after a lookup fails, so the check costs intact resources nothing.
    """

    id: int
    name: str
    type_name: str
    version: int
    config: dict[str, Any]
    """The arguments that created it or, for a built-in machine, that commands last carried.

    Other resources may share the dict, so it is replaced instead of modified.
    """
    creator: int | str
    """The creator's client identity, or its session ID if it has no such identity."""
    machine: Machine = attrs.field(repr=False)
    sessions: Collection[int] = attrs.field(default=(), repr=False)
    """A tuple until a second session opens the resource, because a set takes 216 bytes."""
    writers: tuple[str, ...] = ()
    """The identities that are charged for the resource's bytes because they wrote to it."""
    codec: str = ""
    """The recorded codec of its values, if any (core/protocol/codec_record.py)."""
    is_placeholder: bool = False
    """Whether only watches without settings have used it (placeholders.py). False if broken."""
    overrides: dict[str, Any] | None = None
    """The settings that `configure()` has set, which arguments cannot change (arguments.py)."""
    session_limits: SessionLimits | None = attrs.field(default=None, repr=False)
    """The limits that its sessions' commands carry, if any do."""
    is_contested: bool = attrs.field(default=False, repr=False)
    """Whether a session's limits differ from `config`, so that commands need the slow path."""
    commands: Mapping[str, Operation] = attrs.field(init=False, repr=False)
    fault: Fault | None = attrs.field(init=False, repr=False)
    """The fault that broke the resource, or None if it is intact."""
    is_built_in: bool = attrs.field(init=False, repr=False)
    """Whether the machine is one of Folkmoot's own, and not broken."""
    by_entries: bool = attrs.field(init=False, repr=False)
    """Whether the machine's retention is ENTRIES."""
    owned: OwnedItems | None = attrs.field(init=False, repr=False)
    """The items that the machine may supersede, or None if unchecked (`Machine.is_proven`)."""
    touched: int = attrs.field(init=False, repr=False)
    """The `Changes.period` in which the resource was last marked for the next snapshot.

    0 makes the next change mark it again, and `UNTRACKED` turns marking off.
    """
    tallies: list[tuple[CachedTotal, object]] | None = attrs.field(
        init=False, default=None, repr=False
    )
    """The cached quota amounts to invalidate when the resource next changes. Not replicated.

    Each pair is a total, and the key of this resource's amount in that total.
    """

    @property
    def hooks(self) -> Machine:
        """The machine, for calls of its optional hooks."""
        return self.machine if self.is_built_in else hooks_of(self.machine)

    @property
    def charged_to(self) -> tuple[str, ...]:
        """The identities whose quotas the resource may count towards: its creator and writers."""
        return (self.creator, *self.writers) if isinstance(self.creator, str) else self.writers

    @classmethod
    def restored(cls, identity: list[Any], machine: Machine) -> Resource:
        """Build a resource from the fields that `identity()` returned."""
        resource_id, name, type_name, version, config, users = identity
        extras = users if type(users) is dict else {"users": users, "codec": ""}
        users, codec = extras["users"], extras["codec"]
        if type(codec) is not str:
            raise TypeError(f"codec {codec!r:.80}")
        creator, *writers = users if type(users) is list else [users]
        resource = cls(
            *(resource_id, name, type_name, version, config, creator, machine),
            writers=tuple(writers),
            codec=codec,
            is_placeholder="placeholder" in extras,
            overrides=extras.get("overrides"),
        )
        if "limits" in extras:
            resource.session_limits = SessionLimits()
            for session, limits in extras["limits"]:
                resource.session_limits.set(session, limits)
            resource.note_contest()
        return resource

    def add_session(self, session_id: int) -> None:
        """Add a session to `sessions`, unless it is there."""
        sessions = self.sessions
        if not sessions:
            self.sessions = (session_id,)
        elif isinstance(sessions, set):
            sessions.add(session_id)
        else:
            self.sessions = {*sessions, session_id}

    def remove_session(self, session_id: int) -> None:
        """Remove a session from `sessions`, if it is there."""
        sessions = self.sessions
        if isinstance(sessions, set) and len(sessions) > 1:
            sessions.discard(session_id)
        elif session_id in sessions:
            self.sessions = ()

    def config_with(self, limits: Mapping[str, Any]) -> dict[str, Any]:
        """Return the configuration that the resource has once a command carries these limits."""
        if limits and self.machine.folkmoot_has_one_limit:
            return dict(limits)
        return {**self.config, **limits}

    def note_contest(self) -> None:
        """Update `is_contested`."""
        carried = self.session_limits.distinct() if self.session_limits else ()
        self.is_contested = any(self.config_with(limits) != self.config for limits in carried)

    def invalidate_on_change(self, tally: CachedTotal, term: object) -> None:
        """Arrange for one call of `tally.invalidate(term)` before the machine next changes."""
        if self.tallies is None:
            self.tallies = [(tally, term)]
        else:
            self.tallies.append((tally, term))

    def mark_broken(self, fault: Fault, last_token: int) -> None:
        """Replace the machine with a `BrokenMachine`."""
        self.machine = BrokenMachine(fault, last_token)
        self.__attrs_post_init__()

    def __attrs_post_init__(self) -> None:
        machine = self.machine
        self.fault = None
        if isinstance(machine, BrokenMachine):
            self.fault, self.is_placeholder = machine.fault, False
        self.commands = machine.commands
        self.is_built_in = is_built_in(type(machine))
        if self.is_built_in and self.type_name == machine.type_name:
            # Applications create many resources that differ only in name. These share the rest.
            self.type_name = machine.type_name
            self.config = _shared_config(pack_checked(self.config))
        self.by_entries = machine.retention is Retention.ENTRIES
        self.owned = NOTHING
        if self.by_entries:
            self.owned = None if declares(type(machine), "is_proven") else OwnedItems()
        self.touched = 0 if machine.has_record else UNTRACKED

    def call(self, context: Context, name: str, args: list[object]) -> object:
        """Apply a logged command. Raises ResourceBroken, or the machine's own exception.

        The admitting server has validated the call (core/replica/serving/admission.py). If it does
        not match the signature here, this server runs different code. That raises MachineFault,
        because rejecting the command would silently make the replicas diverge.
        """
        known = self.commands.get(name)
        if known is not None and tuple(map(type, args)) in known.plain:
            return known.function(self.machine, context, *args)
        try:
            operation = self.command(name)
            assert operation.bare is not None, f"{name!r} has no signature for what is in the log"
            operation.bare.check(args)
        except BadCommand as error:
            raise self._signature_mismatch(context.index, name, error) from error
        return operation.function(self.machine, context, *args)

    def command(self, name: str) -> Operation:
        """Look up a command. Raises BadCommand if it is unknown, or ResourceBroken."""
        found = self.commands.get(name)
        if found is None:
            raise self._unknown(name, "command")
        return found

    def ask(self, context: QueryContext, name: str, args: list[object]) -> object:
        """Run a query. Raises BadCommand, ResourceBroken, or the machine's own exception."""
        operation = self.machine.queries.get(name)
        if operation is None:
            raise self._unknown(name, "query")
        operation.check(args)
        return operation.function(self.machine, context, *args)

    def refusal(self, error: CommandError) -> CommandError:
        """Return the error to send to the client, keeping machines from using reserved codes."""
        is_by_machine = self.name and self.fault is None
        return by_machine(error) if is_by_machine else error

    def identity(self) -> list[object]:
        """Return the metadata fields with which the resource's snapshot record begins."""
        users: object = [self.creator, *self.writers] if self.writers else self.creator
        extras: dict[str, object] = {"placeholder": True} if self.is_placeholder else {}
        if self.overrides:
            extras["overrides"] = dict(sorted(self.overrides.items()))
        if self.session_limits:
            extras["limits"] = self.session_limits.snapshot()
        # Nest these instead of appending fields, because a record with one more field is read as
        # that of a broken resource.
        if extras or self.codec:
            users = {"users": users, "codec": self.codec, **extras}
        return [self.id, self.name, self.type_name, self.version, self.config, users]

    @property
    def record_method(self) -> str:
        """The name of the machine method whose result snapshots store for this resource.

        It is "snapshot" or "remainder", or "" if retained log entries restore the whole state.
        """
        if not self.by_entries:
            return "snapshot"
        return "remainder" if self.machine.has_record else ""

    def pack_state(self, method: str) -> bytes:
        """Call the machine's `snapshot` or `remainder` method, and encode the result.

        Raises the machine's own exception, or UsageError if the result is not plain data.
        """
        return pack(getattr(self.machine, method)())

    def describe(self) -> str:
        """Name the resource in an error or a fault."""
        if not self.name:
            return "the directory"
        number = f"resource {self.id}" if self.id else "which does not exist yet"
        return f"{self.type_name} {self.name!r} ({number})"

    def _signature_mismatch(self, index: int, name: str, error: BadCommand) -> MachineFault:
        return MachineFault(
            f"entry {index}: {text_of(error)}. The member that accepted this command runs a "
            f"different version of the machine {self.type_name!r}: install that version here, "
            "and restart this member",
            Fault.of(index, self.id, repr(name), "raised BadCommand"),
        )

    def _unknown(self, name: str, wanted: str) -> CommandError | KnownFault:
        if self.fault is not None:
            return broken(self.describe(), self.fault)
        if isinstance(name, FailingName):
            return KnownFault(name.fault)
        return unknown(self.describe(), type(self.machine), name, wanted)


def unknown(where: str, kind: type[Machine], name: str, wanted: str) -> BadCommand:
    """Return the error for an unknown operation. `wanted` is "command" or "query"."""
    if name in (kind.queries if wanted == "command" else kind.commands):
        does = "reads" if wanted == "command" else "writes"
        return BadCommand(f"{name!r} of {where} is no {wanted}: it {does}")
    return BadCommand(f"{where} has no {wanted} {name[:64]!r}")
