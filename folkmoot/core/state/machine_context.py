"""The context that is handed to machines (see `Context` in core/state/machine.py).

Pure: no I/O, no clock, no randomness. It books nothing itself: its methods are those of the
`EntryContext`. Its fields are set anew before each call, and only the machine reads them, so
a machine that assigns to them misleads only itself.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from folkmoot.core.state.context import EntryContext


class MachineContext:
    """The context that a command, a deadline, and the end of a session are called with."""

    __slots__ = (
        "_entry",
        "accept",
        "clear_deadline",
        "clear_deadlines",
        "client_name",
        "fulfilled",
        "index",
        "is_overdue",
        "lives",
        "note",
        "postpone_deadline",
        "publish",
        "restate",
        "retain",
        "session",
        "set_deadline",
        "supersede",
        "supersede_all",
        "time",
        "worked",
    )

    def __init__(self, entry: EntryContext) -> None:
        self._entry = entry
        self.index = 0
        self.time = 0
        self.session = 0
        self.accept = entry.accept
        self.client_name = entry.client_name
        self.lives = entry.lives
        self.is_overdue = entry.is_overdue
        self.fulfilled = entry.fulfilled
        self.worked = entry.worked
        self.note = entry.note
        self.publish = entry.publish
        self.set_deadline = entry.set_deadline
        self.postpone_deadline = entry.postpone_deadline
        self.clear_deadline = entry.clear_deadline
        self.clear_deadlines = entry.clear_deadlines
        self.retain = entry.retain
        self.restate = entry.restate
        self.supersede = entry.supersede
        self.supersede_all = entry.supersede_all

    @property
    def version(self) -> int:
        """The version of the machine that all members know (see `Context.version`)."""
        return self._entry.version

    @property
    def epoch(self) -> int:
        """How often the cluster was made anew (see `Context.epoch`)."""
        return self._entry.epoch

    @property
    def unix_offset(self) -> int:
        """Unix time less log time, in ms. For built-in machines."""
        return self._entry.unix_offset
