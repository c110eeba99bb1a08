"""The record of a state machine's failure, as stored in the log, in snapshots and in files.

Pure: no I/O, no clock, no randomness. core/state/machine_faults/ handles faults.
"""

from __future__ import annotations

import hashlib
from collections.abc import Sequence
from typing import Any

import attrs

from folkmoot.core import lazy_attrs

MARKED = "stopped the servers"
CREATE = "'create'"
"""The `call` recorded for any command that creates a resource. See `Fault.unserved`."""
TEXT_MAX = 200
"""The length, in characters, at which a call or error description is truncated."""


@lazy_attrs.frozen
class Fault:
    """The reason why a resource is broken. It is replicated, so it must be equal on all servers.

    The exception's message is omitted, because object addresses and set order can differ between
    servers. Each server logs the message instead.
    """

    index: int
    """The entry at which the machine failed."""
    resource_id: int
    """The failed resource. For the directory (0), a known fault skips only the failing command."""
    call: str
    """The failed call: a quoted command such as "'set'", or a hook such as "on_deadline('a')"."""
    error: str
    """How the call failed, such as "raised KeyError"."""

    @classmethod
    def of(cls, index: int, resource_id: int, call: str, error: str) -> Fault:
        """Create a fault with truncated texts. A truncated call ends with a checksum."""
        return cls(index, resource_id, bounded(call), error[:TEXT_MAX])

    @classmethod
    def unserved(cls, index: int, resource_id: int) -> Fault:
        """Return the fault for a resource of an unknown type that entry `index` created.

        The fault is the same whether the server finds the resource in the log or in a snapshot.
        With the directory's ID, it refers to the directory's `open` command.
        """
        return cls(index, resource_id, CREATE, "raised UnknownType")

    @classmethod
    def unpack(cls, fields: Sequence[Any]) -> Fault:
        """Rebuild from `pack`'s data. Raises TypeError for anything else."""
        if [*map(type, fields)] != [int, int, str, str]:
            raise TypeError(f"a fault is [index, resource, call, error], not {fields!r:.80}")
        return cls(*fields)

    def marked(self) -> Fault:
        """Return the fault as an operator marks it, with an error text that all members share."""
        return attrs.evolve(self, error=MARKED)

    @property
    def is_command(self) -> bool:
        """Whether the failed call was a command, rather than a hook."""
        return self.call.startswith("'")

    @property
    def is_timeout(self) -> bool:
        """Whether the call was interrupted, which depends on the speed of each server."""
        return self.error == "raised MachineTimeout"

    def __str__(self) -> str:
        return f"at entry {self.index} {self.call} {self.error}"

    def pack(self) -> list[object]:
        """Return the fault as plain data."""
        return [self.index, self.resource_id, self.call, self.error]


def bounded(call: str) -> str:
    """Truncate a long call description, and add a checksum so that it stays unique."""
    if len(call) <= TEXT_MAX:
        return call
    return f"{call[:TEXT_MAX]}... {hashlib.sha256(call.encode(errors='replace')).hexdigest()[:16]}"
