"""Detects two processes that run as one member, on copies of its data directory.

Pure: no I/O, no clock, no randomness. `handshake.py` calls it for each HELLO.

Two processes that vote and acknowledge as one member can lose committed writes. A duplicate first
looks like a restart, so detection takes four steps:

    1. Process A is connected as member 2.
    2. Process B connects as member 2. A may have crashed, so B is accepted and A's link is closed.
    3. A reconnects, so it is alive. It came first, so it is accepted and B's link is closed.
    4. B reconnects, and is rejected permanently.
"""

from __future__ import annotations

from folkmoot.core import lazy_attrs
from folkmoot.core.errors import NotAMember
from folkmoot.core.types import NodeId


@lazy_attrs.define
class _Conflict:
    """Two processes that claim to be the same member."""

    first: float
    second: float
    is_first_back: bool = False


class DuplicateDetector:
    """Tracks the process behind each other member, identified by its start time."""

    def __init__(self) -> None:
        self._processes: dict[NodeId, float] = {}
        self._conflicts: dict[NodeId, _Conflict] = {}

    def connected(self, node_id: NodeId, process: float) -> None:
        """Record a HELLO from a member. `process` is the start time of the sending process.

        Raises `NotAMember` if an earlier process is known to be still running as that member.
        """
        before, conflict = self._processes.get(node_id, process), self._conflicts.get(node_id)
        if before != process:
            if conflict == _Conflict(before, process, is_first_back=True):
                raise NotAMember(
                    f"member {node_id} is running already, and this is another process with a copy "
                    "of its data directory. A copy may not run: to have one more server, start it "
                    "with --join and a new directory, and leave the running member as it is"
                )
            if conflict == _Conflict(process, before):
                conflict.is_first_back = True
            else:
                self._conflicts[node_id] = _Conflict(before, process)
        self._processes[node_id] = process

    def disconnected(self, node_id: NodeId) -> None:
        """Record that a member's link has closed."""
        self._processes.pop(node_id, None)
