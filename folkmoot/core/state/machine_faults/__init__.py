"""Containment of state machines that fail.

Pure: no I/O, no clock, no randomness.

A machine may raise CommandError before it has changed anything. Any other exception, or a result
that cannot be encoded, is a fault. `EntryContext.quarantine` then breaks that one resource: on
every server, `BrokenMachine` replaces its machine until an operator deletes it.

Callers catch BaseException. No event loop runs inside a machine, so even SystemExit, CancelledError
and GeneratorExit are the machine's own, and would stop every server if they propagated.

Errors that may be local to one server (`SERVERS_OWN`) break nothing. That server stops with
`MachineFault`, so that it cannot diverge. RecursionError is an ordinary fault, because a client's
input can cause it on all servers. A server whose stack happened to be deeper learns the majority's
outcome from the log.

A call that exceeds its time limit raises `MachineTimeout` (server/hangs), which is also an
ordinary fault. `hung_queries.py` keeps clients from repeating a query that ended in that way.

After a restart, a server may replay an entry with corrected code that no longer fails. It is
therefore given the faults recorded after its snapshot, and raises `KnownFault` instead of making
each call that failed.

This module defines the errors and reports. Read `fault_log.py` next, which reproduces known faults,
and then `votes.py`, in which members compare their outcomes.

May import `core.state` and the layers below it.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence
from typing import Any, ClassVar

import attrs

from folkmoot.core import lazy_attrs
from folkmoot.core.diagnostics.rescue_advice import rescue_command
from folkmoot.core.diagnostics.trace import TraceEvent
from folkmoot.core.errors import SERVERS_OWN, ConfigError, ResourceBroken, text_of
from folkmoot.core.protocol.fault_record import TEXT_MAX, Fault
from folkmoot.core.state.machine import Machine


class MachineFault(Exception):
    """A machine failed in a way that other servers may not share, so this server must stop.

    The message names the index, the resource, its type and the operation. `__cause__` is the
    machine's exception. Adding `fault` to the known faults of all members
    (server/storage/metadata/known_faults.py) makes them break the resource instead of stopping.
    """

    def __init__(self, message: str, fault: Fault | None = None) -> None:
        super().__init__(message)
        self.fault = fault


class MachineTimeout(Exception):
    """A call into a machine was interrupted. The class's name is part of the replicated fault."""


class Outvoted(MachineFault):
    """A majority of members reported a different outcome for an entry than this member had.

    `fault` is this server's outcome. If an operator had marked the entry as failing on this server,
    the server removes that mark (see `Server.run`).
    """

    fault: Fault


@lazy_attrs.frozen
class Unserved:
    """A resource that a server cannot serve, as it lacks the machine for it."""

    name: str
    type_name: str
    why: str
    fault: Fault
    """The fault that an operator can record if the machine's code is lost for good.

    The server then treats the resource as broken, and can start without the machine.
    """


class MachineMissing(ConfigError):
    """The snapshot or log contains resources whose machine is not registered on this server.

    Other servers may have the machine, so this server stops instead of breaking the resources.
    """

    def __init__(self, resources: Sequence[Unserved]) -> None:
        self.resources = resources
        by_type: dict[tuple[str, str], list[str]] = {}
        for one in resources:
            by_type.setdefault((one.type_name, one.why), []).append(one.name)
        descriptions = []
        for (type_name, why), (name, *others) in by_type.items():
            more = f" and {len(others)} more" if others else ""
            descriptions.append(f"{type_name[:TEXT_MAX]} {name!r}{more} ({why})")
        self.problem = f"a machine is missing here for {', '.join(descriptions)}"
        super().__init__(
            f"{self.problem}: give the --machine options that the other members have (in a "
            "program: open(machines=...), Node(machines=...))"
        )


class EarlierFaults:
    """The (log index, resource ID) pairs at or after each resource's first recorded fault.

    A failure at such a pair during replay does not show that the machine's code has changed. The
    original run either failed there too, or did not call the already broken machine.
    """

    def __init__(self, faults: Iterable[tuple[int, int]]) -> None:
        self._first = {resource: index for index, resource in sorted(faults, reverse=True)}

    def __contains__(self, key: Any) -> bool:
        index, resource = key
        return bool(index >= self._first.get(resource, math.inf))


class FinishedEntries:
    """The log indexes whose calls into machines are known to have returned in an earlier run.

    Their replay has no time limit: interrupting it could only keep the server from starting.
    """

    def __init__(self) -> None:
        self.last_index = 0
        self.excluded: set[int] = set()
        """The indexes at which a call failed, possibly because it was interrupted."""

    def __contains__(self, index: int) -> bool:
        return index <= self.last_index and index not in self.excluded


class KnownFault(Exception):
    """Raised instead of making a machine call that is known to have failed."""

    def __init__(
        self, fault: Fault, why: str = "known from the log, or marked by an operator"
    ) -> None:
        super().__init__(why)
        self.fault = fault


class FailingName(str):
    """Replaces the name of a command that is known to fail. Its lookup raises KnownFault."""

    fault: Fault
    command: str
    """The command's real name."""

    def __new__(cls, fault: Fault, command: str) -> FailingName:
        """Build a name that cannot match any command."""
        name = super().__new__(cls, f"{fault.call} at entry {fault.index}")
        name.fault, name.command = fault, command
        return name


@lazy_attrs.frozen
class ResourceFailed(TraceEvent):
    """Reports that a machine has failed, and its resource is now broken."""

    severity: ClassVar[str] = "error"
    resource: str
    fault: Fault
    cause: BaseException | None = attrs.field(eq=False)

    def __str__(self) -> str:
        text = "" if self.cause is None else f": {text_of(self.cause)}"
        return (
            f"{self.resource} is broken: {self.fault}{text}. Other resources keep working. "
            "Its commands are refused until it is deleted. To save its earlier state first, run "
            f"`{rescue_command(self.fault.index)}`"
        )


@lazy_attrs.frozen
class NotSaved(TraceEvent):
    """A compaction was abandoned because a machine could not be serialized.

    All members will then try to serialize that machine at the same entry.
    """

    severity: ClassVar[str] = "warning"
    resource_id: int
    call: str
    index: int
    cause: BaseException


class BrokenMachine(Machine):
    """Replaces a machine that failed. It has no operations, and none of that machine's state.

    `last_token` is that machine's last fencing token if it was ahead of the log, and otherwise 0.
    """

    def __init__(self, fault: Fault, last_token: int = 0) -> None:
        self.fault, self._last_token = fault, last_token

    @property
    def stays_until(self) -> int:
        """The index until which a new resource of this name could repeat a token."""
        return self._last_token

    def snapshot(self) -> object:
        """Return the fault."""
        return self.fault.pack()


def broken(where: str, fault: Fault) -> ResourceBroken:
    """Return the error for an operation on a broken resource."""
    return ResourceBroken(
        f"{where} is broken, as its machine has failed: {fault}. "
        "The servers' logs say more. To use its name again, delete it: folkmoot resource delete"
    )


def changed(where: str, fault: Fault, error: BaseException) -> MachineFault:
    """Return the error that stops a server when an entry that once succeeded fails on replay."""
    if fault.is_timeout:
        return MachineFault(
            f"{where}: {fault}: {text_of(error)}. This call did not time out before. Nothing is "
            "lost: correct the machine, or set FOLKMOOT_MACHINE_TIMEOUT_S=0 if it is only slow",
            fault,
        )
    return MachineFault(
        f"{where}: {fault}: {text_of(error)}. This did not fail before, so its machine has "
        "changed. Nothing is lost: correct the machine, or go back to its previous code",
        fault,
    )


def check_cause(index: int, resource_id: int, where: str, call: str, error: BaseException) -> None:
    """Raise MachineFault if an error may be local to this server."""
    if isinstance(error, MachineFault):
        raise error
    if isinstance(error, SERVERS_OWN):
        raise MachineFault(
            f"entry {index}: {call} of {where} raised {type(error).__name__}: {text_of(error)}. "
            "Other servers may not have had this error, so this one stops to avoid diverging",
            Fault.of(index, resource_id, call, f"raised {type(error).__name__}"),
        ) from error
