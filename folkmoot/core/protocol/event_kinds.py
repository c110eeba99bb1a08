"""Keep a machine's events apart from the server's own events of the same kind.

Pure: no I/O, no clock, no randomness. The server escapes the machine's kind, so that no client, of
any release, takes the event for the end of the resource.
"""

from __future__ import annotations


class MachineKind(str):
    """The kind of an event that a machine published under a name that servers also use."""

    __slots__ = ()


class ServerKinds(frozenset[str]):
    """A set of the server's event kinds. It never contains a `MachineKind`."""

    def __contains__(self, kind: object) -> bool:
        return frozenset.__contains__(self, kind) and type(kind) is not MachineKind


ESCAPED = {kind: f"\0{kind}" for kind in ("resync", "deleted", "broken")}
UNESCAPED = {escaped: MachineKind(kind) for kind, escaped in ESCAPED.items()}
