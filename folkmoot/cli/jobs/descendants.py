"""All processes that a command has started, whichever group they are in (`child.py` drives this).

`timeout`, a shell with job control and `folkmoot lock` itself make process groups of their own. On
Linux the command's orphans become our children, so all of them are found below us in /proc. Other
systems have neither: there nothing is found, and only the command's process group is known.

A daemon is let go: an orphan in a session of its own, as `setsid -f` makes one.
"""

from __future__ import annotations

import ctypes
import os
import sys
from collections import defaultdict
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple, Self

_PR_SET_CHILD_SUBREAPER = 36


class Process(NamedTuple):
    """A process, running or not yet reaped."""

    pid: int
    group: int
    session: int


class Descendants:
    """Those of one command: entered before it is started."""

    def __init__(self) -> None:
        self._sessions = {os.getsid(0)}
        """An orphan in one of these is no daemon."""
        ours = _children()[os.getpid()]
        self._inherited = {one.pid for one in ours if one.session in self._sessions}
        """Children that we had before, such as the `tee` of `2> >(tee log)`."""

    def __enter__(self) -> Self:
        _adopt_orphans(True)
        return self

    def __exit__(self, *error: object) -> None:
        _adopt_orphans(False)

    def find(self, command: int) -> list[Process]:
        """Return them, and reap the orphans that have ended; the `command` is its parent's to reap.

        Those that are reaped count this last time: they may have forked while /proc was read.
        """
        children = _children()
        found = []
        for one in children.pop(os.getpid(), []):
            if one.pid in self._inherited or one.group == os.getpgrp():
                continue
            if one.pid != command:
                with suppress(ChildProcessError):
                    os.waitpid(one.pid, os.WNOHANG)
            if one.pid == command or one.session in self._sessions:
                found.append(one)
        for one in found:  # it grows meanwhile
            found += children.pop(one.pid, [])
        return found

    def find_to_end(self, command: int) -> list[Process]:
        """Return them; none of these becomes a daemon when its parent is ended before it."""
        found = self.find(command)
        self._sessions |= {one.session for one in found}
        return found


def _adopt_orphans(adopts: bool) -> None:
    if sys.platform == "linux":
        ctypes.CDLL(None).prctl(_PR_SET_CHILD_SUBREAPER, ctypes.c_ulong(adopts))


def _children() -> defaultdict[int, list[Process]]:
    """All processes, by their parents. Not every kernel has /proc/PID/task/TID/children."""
    children = defaultdict[int, list[Process]](list)
    for entry in Path("/proc").glob("[0-9]*") if sys.platform == "linux" else ():
        with suppress(OSError):  # it has ended meanwhile
            fields = (entry / "stat").read_bytes().rpartition(b")")[2].split()
            parent, group, session = map(int, fields[1:4])
            children[parent].append(Process(int(entry.name), group, session))
    return children
