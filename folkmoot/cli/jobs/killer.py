"""Kills a command's processes if the supervising process dies, even by SIGKILL.

A shell waits in its own POSIX session, so that it is no part of the command and survives a kill of
the supervisor's group. Its input is a pipe, which ends when the supervisor dies. A process between
the two would instead have to relay exit codes, stops and the terminal, and could be killed too.
"""

from __future__ import annotations

import os
import secrets
import subprocess
from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Self

_SCRIPT = """
mark=$1 own_group=$2
look() {
    read -r stat <"$1/stat" && set -- ${stat##*) } && parent=/proc/$2 group=$3 session=$4
}
is_spared() {
    until case " $spared " in *" $session "*) ;; *) false ;; esac; do
        look "$parent" || return
    done
}
marked() {
    for file in $(grep -ls "$mark" /proc/[0-9]*/environ); do
        look "${file%/*}" && target=$group && [ "$target" != "$own_group" ] &&
            ! is_spared && echo "-$target"
    done
}
surviving() {
    for target in $groups; do
        grep -qs ") [^ZX] [0-9]* ${target#-} " /proc/[0-9]*/stat && echo "$target"
    done
}
while read -r line; do groups=${line%;*} spared=${line#*;}; done
until
    kill -s STOP -- $groups
    kill -s KILL -- $(marked) $groups
    groups=$({ surviving; marked; } | sort -u)
    [ -z "$groups" ]
do sleep 0.1; done
"""
"""Kills the process groups on the last line of its input. On Linux, it also finds the groups that
began after that line by a variable that they have inherited, and exits only when all are dead. It
skips a process if it or one of its ancestors is in a POSIX session that the line spares.

The known groups are only stopped during that search. One may be the shell of a nested supervisor,
whose grant would otherwise end before the steps that the search finds.

Once the command is dead, a step in a new session looks like a daemon. A daemon that began after
that line is therefore killed too, which is safer than letting a step run without the grant.
"""


class Killer:
    """The waiting shell. Enter this context before starting the command."""

    def __init__(self, session_files: Sequence[int]) -> None:
        """The shell keeps the descriptors `session_files` open until the command is dead."""
        self._session_files = session_files
        self._mark = f"_FOLKMOOT_JOB_{secrets.token_hex(8)}"
        self._line = ""

    @property
    def variables(self) -> dict[str, str]:
        """The variables to add to the command's environment."""
        return {self._mark: "1"}

    def __enter__(self) -> Self:
        self._shell = subprocess.Popen(  # noqa: S603
            ["/bin/sh", "-c", _SCRIPT, "sh", self._mark, str(os.getpgrp())],
            bufsize=0,
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            env={"PATH": os.defpath},
            start_new_session=True,
            pass_fds=self._session_files,
        )
        return self

    def __exit__(self, *error: object) -> None:
        with self._shell:
            self._shell.kill()

    def aim_at(self, groups: Iterable[int], spared: Iterable[int] = ()) -> None:
        """Set the process groups to kill, and the POSIX sessions that are not the command's."""
        assert self._shell.stdin is not None, "the shell reads from a pipe"
        targets = " ".join(f"-{one}" for one in sorted(groups))
        line = f"{targets};{' '.join(map(str, sorted(spared)))}\n"
        if line != self._line:
            self._line = line
            with suppress(BrokenPipeError):  # an enclosing supervisor is ending all descendants
                self._shell.stdin.write(line.encode())
