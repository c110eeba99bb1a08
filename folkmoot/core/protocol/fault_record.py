"""The record of a machine's fault, as it is in the log, in snapshots and in files.

Pure: no I/O, no clock, no randomness. What a fault means is in core/state/machine_faults/.
"""

from __future__ import annotations

import hashlib
from collections.abc import Sequence
from typing import Any

import attrs

from folkmoot.core import lazy_attrs

MARKED = "stopped the servers"
CREATE = "'create'"
"""Stands for whatever command creates a resource: see `Fault.unserved`."""
TEXT_MAX = 200
"""Characters of a call, or of an error, that are kept."""


@lazy_attrs.frozen
class Fault:
    """Why a resource is broken. Replicated: the same on every server.

    The error's own text is not in it, as it can differ between servers (by the addresses of
    objects, by the order of a set); each server writes it to its log.
    """

    index: int
    """The entry at which the machine failed."""
    resource_id: int
    """0: the directory, where a known fault only keeps that one command from being applied."""
    call: str
    """What the machine was asked for: "'set'" is a command, "on_deadline('a')" is not."""
    error: str
    """What it did: "raised KeyError"."""

    @classmethod
    def of(cls, index: int, resource_id: int, call: str, error: str) -> Fault:
        """Make one whose texts are bounded: what is cut off a call is told by a checksum."""
        return cls(index, resource_id, bounded(call), error[:TEXT_MAX])

    @classmethod
    def unserved(cls, index: int, resource_id: int) -> Fault:
        """Make the fault of a resource whose type a server does not know, made by entry `index`.

        The same whether the server meets it in the log, where it is created, or in its snapshot.
        With the directory's id it is that of its `open`.
        """
        return cls(index, resource_id, CREATE, "raised UnknownType")

    @classmethod
    def unpack(cls, fields: Sequence[Any]) -> Fault:
        """Rebuild from `pack`'s data. Raises TypeError for anything else."""
        if [*map(type, fields)] != [int, int, str, str]:
            raise TypeError(f"a fault is [index, resource, call, error], not {fields!r:.80}")
        return cls(*fields)

    def marked(self) -> Fault:
        """Return what an operator marks: the same on all members, whatever stopped each of them."""
        return attrs.evolve(self, error=MARKED)

    @property
    def is_command(self) -> bool:
        """Whether it was a command that failed, and nothing beside it."""
        return self.call.startswith("'")

    def __str__(self) -> str:
        return f"at entry {self.index} {self.call} {self.error}"

    def pack(self) -> list[object]:
        """Return it as plain data."""
        return [self.index, self.resource_id, self.call, self.error]


def bounded(call: str) -> str:
    """Cut the description of a call that has long arguments, so that it still is no other's."""
    if len(call) <= TEXT_MAX:
        return call
    return f"{call[:TEXT_MAX]}... {hashlib.sha256(call.encode(errors='replace')).hexdigest()[:16]}"
