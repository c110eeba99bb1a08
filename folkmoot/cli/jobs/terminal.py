"""Terminal job control for a command that `child.py` runs in its own process group.

The supervising process must never be suspended: it could neither release the grant nor stop the
command if the grant were lost. Stop signals, however, go to the supervisor's whole process group,
which is the shell's pipeline. They are sent on Ctrl-Z, and when another process in the pipeline,
such as a pager, uses the terminal while the command owns it.

The supervisor therefore ignores or handles those signals, and gives the terminal to whichever of
the two groups was most recently stopped for trying to use it.
"""

from __future__ import annotations

import os
import signal
import stat
from contextlib import ExitStack, suppress
from typing import Self

AROUND = "_FOLKMOOT_PROCESS_GROUPS"
"""The environment variable that lists the process groups of all enclosing `folkmoot` supervisors.

A child normally requests the terminal by being stopped. A nested supervisor is never stopped, so it
takes the terminal from these groups directly.
"""


class Terminal:
    """The controlling terminal, if any. Enter this context before starting the command."""

    def __init__(self) -> None:
        self._descriptor = -1
        self._command = 0
        """The command's process group ID, or 0 until the command has started."""
        self._undo = ExitStack()
        self._ours = [*os.environ.get(AROUND, "").split(), str(os.getpgrp())]

    @property
    def variables(self) -> dict[str, str]:
        """The variables to add to the command's environment."""
        return {AROUND: " ".join(self._ours)}

    def __enter__(self) -> Self:
        with suppress(OSError):
            self._descriptor = os.open("/dev/tty", os.O_RDWR | os.O_NONBLOCK)
            self._undo.callback(os.close, self._descriptor)
        # The command inherits ignored signals, but not handlers. It must ignore Ctrl-Z too, because
        # a suspended command would hold the grant without making progress.
        for number in (signal.SIGTSTP, signal.SIGTTIN, signal.SIGTTOU):
            handler = signal.SIG_IGN if number == signal.SIGTSTP else self._take_back
            self._undo.callback(signal.signal, number, signal.signal(number, handler))
        return self

    def __exit__(self, *error: object) -> None:
        self._take_back()
        self._undo.close()

    def share_with(self, command: int, *, in_front: bool) -> None:
        """Register the process group of the command, which has just started.

        With `in_front`, the command gets the terminal immediately, provided that standard input is
        a terminal and neither output stream is a pipe.
        """
        # A background process must ignore SIGTTOU to write to the terminal or to take it back.
        signal.signal(signal.SIGTTOU, signal.SIG_IGN)
        self._command = command
        if in_front and os.isatty(0) and not _is_pipe(1) and not _is_pipe(2):
            self.give()

    @property
    def is_given(self) -> bool:
        """Whether the command's process group is in the terminal's foreground."""
        return self._owner() == self._command

    def give(self) -> bool:
        """Move the command to the foreground. Return False if this job is in the background."""
        if not self.is_given and str(self._owner()) not in self._ours:
            return False
        self._pass_to(self._command)
        return True

    def _take_back(self, *signalled: object) -> None:
        if self.is_given:
            self._pass_to(os.getpgrp())

    def _pass_to(self, group: int) -> None:
        with suppress(OSError):
            os.tcsetpgrp(self._descriptor, group)
            # The group may have been stopped for using the terminal from the background.
            os.killpg(group, signal.SIGCONT)

    def _owner(self) -> int | None:
        try:
            return os.tcgetpgrp(self._descriptor)
        except OSError:
            return None


def _is_pipe(descriptor: int) -> bool:
    try:
        mode = os.fstat(descriptor).st_mode
    except OSError:
        return False
    return stat.S_ISFIFO(mode) or stat.S_ISSOCK(mode)  # the pipes of ksh are sockets
