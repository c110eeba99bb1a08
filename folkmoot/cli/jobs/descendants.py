"""Finds all processes that a command has started, in any process group, for `child.py`.

`timeout`, a shell with job control and `folkmoot lock` itself create new process groups. On Linux,
this process becomes a subreaper that adopts the command's orphans, so /proc shows them all as its
descendants. On other systems nothing is found, and only the command's process group is tracked.

Daemons are not tracked. A daemon is an orphan in its own POSIX session, as created by `setsid -f`.
"""

from __future__ import annotations

import ctypes
import os
import sys
from collections import defaultdict
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple, Self

from folkmoot.cli.jobs.killer import Killer

_PR_SET_CHILD_SUBREAPER = 36


class Process(NamedTuple):
    """A process, running or not yet reaped."""

    pid: int
    group: int
    session: int


class Descendants:
    """Tracks one command's descendants. Enter this context before starting the command."""

    def __init__(self, killer: Killer) -> None:
        """`killer` is told what each search finds."""
        self._killer = killer
        self._sessions = {os.getsid(0)}
        """The POSIX sessions whose orphans belong to the command, and do not count as daemons."""
        ours = _children()[os.getpid()]
        self._inherited = {one.pid for one in ours if one.session in self._sessions}
        """Child processes that predate the command, such as the `tee` in `2> >(tee log)`."""

    def __enter__(self) -> Self:
        _adopt_orphans(True)
        return self

    def __exit__(self, *error: object) -> None:
        _adopt_orphans(False)

    def find(self, command: int) -> list[Process]:
        """Return the process with the PID `command` and its descendants, and reap exited orphans.

        The caller must reap `command` itself. An orphan that this call reaps is still included,
        because it may have forked while /proc was being read.
        """
        children = _children()
        unrelated = _unrelated(children)
        found = []
        for one in children.pop(os.getpid(), []):
            if one.pid in self._inherited or one.group == os.getpgrp():
                continue
            if one.pid != command:
                with suppress(ChildProcessError):
                    os.waitpid(one.pid, os.WNOHANG)
            if one.pid == command or one.session in self._sessions:
                found.append(one)
        for one in found:  # a breadth-first search: the list grows during the loop
            found += children.pop(one.pid, [])
        groups = {command, *(one.group for one in found)} - {os.getpgrp()}
        self._killer.aim_at(groups, unrelated - {one.session for one in found})
        return found

    def find_to_end(self, command: int) -> list[Process]:
        """Like `find`, for processes that are about to be terminated.

        Their POSIX sessions are remembered, so that a process whose parent exits first is not
        mistaken for a daemon.
        """
        found = self.find(command)
        self._sessions |= {one.session for one in found}
        return found


def _unrelated(children: dict[int, list[Process]]) -> set[int]:
    """Return all POSIX sessions except those of this process and its ancestors.

    One of those ancestors adopts the command's processes if this process dies.
    """
    table = {one.pid: (parent, one.session) for parent in children for one in children[parent]}
    sessions, pid = {session for _, session in table.values()}, os.getpid()
    while pid in table:
        pid, session = table.pop(pid)
        sessions.discard(session)
    return sessions


def _adopt_orphans(adopts: bool) -> None:
    if sys.platform == "linux":
        ctypes.CDLL(None).prctl(_PR_SET_CHILD_SUBREAPER, ctypes.c_ulong(adopts))


def _children() -> defaultdict[int, list[Process]]:
    """Return all processes, grouped by parent PID. The result is empty except on Linux.

    This scans /proc, because not every kernel has /proc/PID/task/TID/children.
    """
    children = defaultdict[int, list[Process]](list)
    for entry in Path("/proc").glob("[0-9]*") if sys.platform == "linux" else ():
        with suppress(OSError):  # the process exited during the scan
            fields = (entry / "stat").read_bytes().rpartition(b")")[2].split()
            parent, group, session = map(int, fields[1:4])
            children[parent].append(Process(int(entry.name), group, session))
    return children
