"""Job control, while a command runs in a process group of its own (`child.py` drives this).

We must not be stopped: the session would expire, and the command run on under another's lock. But
the signals that stop go to our whole group, which is the shell's pipeline: when Ctrl-Z is typed,
and when a neighbour (a pager) uses the terminal while the command has it. So none of them stops us,
and the terminal goes to whichever of the two groups was last stopped for wanting it.
"""

from __future__ import annotations

import os
import signal
import stat
from contextlib import ExitStack, suppress
from typing import Self

AROUND = "_FOLKMOOT_PROCESS_GROUPS"
"""In a command's environment: the groups of all `folkmoot` that it runs under. One that runs in
there is never stopped either, so it cannot ask them for the terminal, and takes it.
"""


class Terminal:
    """The controlling terminal, if there is one: entered before the command is started."""

    def __init__(self) -> None:
        self._descriptor = -1
        self._command = 0
        """Its process group, once it runs."""
        self._undo = ExitStack()
        self._ours = [*os.environ.get(AROUND, "").split(), str(os.getpgrp())]

    @property
    def variables(self) -> dict[str, str]:
        """For the command's environment."""
        return {AROUND: " ".join(self._ours)}

    def __enter__(self) -> Self:
        with suppress(OSError):
            self._descriptor = os.open("/dev/tty", os.O_RDWR | os.O_NONBLOCK)
            self._undo.callback(os.close, self._descriptor)
        # The command inherits what is ignored, and not what is handled. It is to ignore Ctrl-Z as
        # well: stopped, it would go on holding what it cannot work with.
        for number in (signal.SIGTSTP, signal.SIGTTIN, signal.SIGTTOU):
            handler = signal.SIG_IGN if number == signal.SIGTSTP else self._take_back
            self._undo.callback(signal.signal, number, signal.signal(number, handler))
        return self

    def __exit__(self, *error: object) -> None:
        self._take_back()
        self._undo.close()

    def share_with(self, command: int, *, in_front: bool) -> None:
        """The command runs. `in_front`: it need not ask for a terminal that no neighbour uses."""
        signal.signal(signal.SIGTTOU, signal.SIG_IGN)  # or we could not write, nor take it back
        self._command = command
        if in_front and os.isatty(0) and not _is_pipe(1) and not _is_pipe(2):
            self.give()

    @property
    def is_given(self) -> bool:
        """Whether the command has it."""
        return self._owner() == self._command

    def give(self) -> bool:
        """Give it to the command, and tell whether that has it: not from the background."""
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
            os.killpg(group, signal.SIGCONT)  # it may have been stopped for wanting it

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
