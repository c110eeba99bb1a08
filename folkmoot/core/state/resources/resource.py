"""One named resource: its machine, what the directory knows of it, and how it is called.

Pure: no I/O, no clock, no randomness. Resources are made and kept by
`core/state/resources/directory.py`; the multiplexer calls them.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Protocol

import attrs

from folkmoot.core import lazy_attrs
from folkmoot.core.errors import BadCommand, CommandError, by_machine, text_of
from folkmoot.core.protocol.fault_record import Fault
from folkmoot.core.state.contract.signature import Operation
from folkmoot.core.state.machine import (
    Context,
    Machine,
    QueryContext,
    Retention,
    declares,
    hooks_of,
)
from folkmoot.core.state.machine_faults import (
    BrokenMachine,
    FailingName,
    KnownFault,
    MachineFault,
    broken,
)
from folkmoot.core.state.resources.owned_items import NOTHING, OwnedItems
from folkmoot.transport.codec import pack

UNTRACKED = 1 << 63
"""A period that never begins: what was touched in it is not noted as changed."""


class CachedTotal(Protocol):
    """A total that depends on the state of resources (core/state/access/usage.py)."""

    def invalidate(self, term: Any) -> None:
        """Mark one of its terms as stale."""


@lazy_attrs.define(eq=False)
class Resource:
    """A machine with its name.

    - `id` is the index of the entry that created it: a name that is deleted and made anew has
      another id.
    - `sessions` are those that have it open, alive or leaving; each of them has it in
      `Session.opened`. A session opens a resource by its first command that succeeds, so a machine
      knows of no session that has not.
    - `touched` is UNTRACKED where all that changes of the machine is owed to entries.
    - Where it is broken, `machine` is a `BrokenMachine`: calls by name find nothing, and only then
      is `fault` looked at, so that the others do not pay for it.
    """

    id: int
    name: str
    type_name: str
    version: int
    config: dict[str, object]
    creator: int | str
    """The identity of the client that made it; the session of one that has none."""
    machine: Machine = attrs.field(repr=False)
    sessions: set[int] = attrs.field(factory=set, repr=False)
    writers: tuple[str, ...] = ()
    """The other identities for whose quotas its bytes count."""
    codec: str = ""
    """The recorded codec of its values, if any (core/protocol/codec_record.py)."""
    commands: Mapping[str, Operation] = attrs.field(init=False, repr=False)
    by_entries: bool = attrs.field(init=False, repr=False)
    """Whether the machine's retention is ENTRIES."""
    owned: OwnedItems | None = attrs.field(init=False, repr=False)
    """What the machine may supersede; None: its word is taken for it (see `Machine.is_proven`)."""
    touched: int = attrs.field(init=False, repr=False)
    """The period (see core/state/snapshot_freeze.py) in which it changed last."""
    tallies: list[tuple[CachedTotal, object]] | None = attrs.field(
        init=False, default=None, repr=False
    )
    """The terms of quota totals that its next change makes stale. Not replicated."""

    @property
    def fault(self) -> Fault | None:
        """Why it is broken; None: it is not."""
        return self.machine.fault if isinstance(self.machine, BrokenMachine) else None

    @property
    def hooks(self) -> Machine:
        """The machine, for calls of its optional hooks."""
        return hooks_of(self.machine)

    @property
    def charged_to(self) -> tuple[str, ...]:
        """The identities for whose quotas its bytes count."""
        return (self.creator, *self.writers) if isinstance(self.creator, str) else self.writers

    @classmethod
    def restored(cls, identity: list[Any], machine: Machine) -> Resource:
        """Make the one that `identity` described."""
        resource_id, name, type_name, version, config, users = identity
        codec = ""
        if type(users) is dict:
            users, codec = users["users"], users["codec"]
            if type(codec) is not str:
                raise TypeError(f"codec {codec!r:.80}")
        creator, *writers = users if type(users) is list else [users]
        fields = resource_id, name, type_name, version, config, creator, machine
        return cls(*fields, writers=tuple(writers), codec=codec)

    def invalidate_on_change(self, tally: CachedTotal, term: object) -> None:
        """Have `Changes.touch_resource` invalidate a term once, before the machine next changes."""
        if self.tallies is None:
            self.tallies = [(tally, term)]
        else:
            self.tallies.append((tally, term))

    def mark_broken(self, fault: Fault) -> None:
        """Be broken from now on."""
        self.machine = BrokenMachine(fault)
        self.__attrs_post_init__()

    def __attrs_post_init__(self) -> None:
        self.commands = self.machine.commands
        self.by_entries = self.machine.retention is Retention.ENTRIES
        self.owned = NOTHING
        if self.by_entries:
            self.owned = None if declares(type(self.machine), "is_proven") else OwnedItems()
        self.touched = 0 if self.machine.has_record else UNTRACKED

    def call(self, context: Context, name: str, args: list[object]) -> object:
        """Apply a command that is in the log. Raises ResourceBroken, and what the machine raises.

        The server that took it has checked it (core/replica/serving/admission.py). So where the
        machine here cannot be called like that it is another version of it: that raises
        MachineFault, as a refusal would let the state here differ from the others' in silence.
        """
        known = self.commands.get(name)
        if known is not None and tuple(map(type, args)) in known.plain:
            return known.function(self.machine, context, *args)
        try:
            operation = self.command(name)
            assert operation.bare is not None, f"{name!r} has no signature for what is in the log"
            operation.bare.check(args)
        except BadCommand as error:
            raise self._differs(context.index, name, error) from error
        return operation.function(self.machine, context, *args)

    def command(self, name: str) -> Operation:
        """Find a command. Raises BadCommand for an unknown one, and ResourceBroken."""
        found = self.commands.get(name)
        if found is None:
            raise self._unknown(name, "command")
        return found

    def ask(self, context: QueryContext, name: str, args: list[object]) -> object:
        """Answer a query. Raises as `call` does."""
        operation = self.machine.queries.get(name)
        if operation is None:
            raise self._unknown(name, "query")
        operation.check(args)
        return operation.function(self.machine, context, *args)

    def refusal(self, error: CommandError) -> CommandError:
        """Return what a call that raised `error` is answered with."""
        is_by_machine = self.name and self.fault is None
        return by_machine(error) if is_by_machine else error

    def identity(self) -> list[object]:
        """Return what it is and whose, as a record begins with it."""
        users: object = [self.creator, *self.writers] if self.writers else self.creator
        if self.codec:  # a further field would make it the record of a broken resource
            users = {"users": users, "codec": self.codec}
        return [self.id, self.name, self.type_name, self.version, self.config, users]

    @property
    def record_method(self) -> str:
        """What the machine says in its record: "snapshot", "remainder", or nothing ("")."""
        if not self.by_entries:
            return "snapshot"
        return "remainder" if self.machine.has_record else ""

    def pack_state(self, method: str) -> bytes:
        """Encode what `snapshot` or `remainder` gives. Raises what the machine raises, and
        UsageError for what is no plain data.
        """
        return pack(getattr(self.machine, method)())

    def describe(self) -> str:
        """Name the resource in an error or a fault."""
        if not self.name:
            return "the directory"
        number = f"resource {self.id}" if self.id else "which does not exist yet"
        return f"{self.type_name} {self.name!r} ({number})"

    def _differs(self, index: int, name: str, error: BadCommand) -> MachineFault:
        return MachineFault(
            f"entry {index}: {text_of(error)}. The member that took it has another version "
            f"of the machine {self.type_name!r}, which knows it: install the others' version here, "
            "and start this member again",
            Fault.of(index, self.id, repr(name), "raised BadCommand"),
        )

    def _unknown(self, name: str, wanted: str) -> CommandError | KnownFault:
        if self.fault is not None:
            return broken(self.describe(), self.fault)
        if isinstance(name, FailingName):
            return KnownFault(name.fault)
        return unknown(self.describe(), type(self.machine), name, wanted)


def unknown(where: str, kind: type[Machine], name: str, wanted: str) -> BadCommand:
    """Say that a resource has no such operation, of those that are `wanted`."""
    if name in (kind.queries if wanted == "command" else kind.commands):
        does = "reads" if wanted == "command" else "writes"
        return BadCommand(f"{name!r} of {where} is no {wanted}: it {does}")
    return BadCommand(f"{where} has no {wanted} {name[:64]!r}")
