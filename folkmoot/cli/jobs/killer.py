"""Kills a command's processes if the supervising process dies, even by SIGKILL.

A shell waits in its own POSIX session, so that it is no part of the command and survives a kill of
the supervisor's group. Its input is a pipe, which ends when the supervisor dies. A process between
the two would instead have to relay exit codes, stops and the terminal, and could be killed too.
"""

from __future__ import annotations

import os
import secrets
import subprocess
from contextlib import suppress
from typing import Self

_SCRIPT = """
mark=$1 session=$2 own_group=$3
while read -r line; do groups=$line; done
kill -s KILL -- $groups
for file in $(grep -ls "$mark" /proc/[0-9]*/environ); do
    read -r stat <"${file%/*}/stat" && set -- ${stat##*) } &&
        [ "$4" = "$session" ] && [ "$3" != "$own_group" ] && kill -s KILL -- "-$3"
done
"""
"""Kills the process groups on the last line of its input. On Linux, it then finds the groups that
began after that line by a variable that they have inherited. Daemons have left the session.
"""


class Killer:
    """The waiting shell. Enter this context before starting the command."""

    def __init__(self) -> None:
        self._mark = f"_FOLKMOOT_JOB_{secrets.token_hex(8)}"
        self._groups: set[int] = set()

    @property
    def variables(self) -> dict[str, str]:
        """The variables to add to the command's environment."""
        return {self._mark: "1"}

    def __enter__(self) -> Self:
        self._shell = subprocess.Popen(  # noqa: S603
            ["/bin/sh", "-c", _SCRIPT, "sh", self._mark, str(os.getsid(0)), str(os.getpgrp())],
            bufsize=0,
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            env={"PATH": os.defpath},
            start_new_session=True,
        )
        return self

    def __exit__(self, *error: object) -> None:
        with self._shell:
            self._shell.kill()

    def aim_at(self, groups: set[int]) -> None:
        """Set the process groups to kill."""
        assert self._shell.stdin is not None, "the shell reads from a pipe"
        if groups != self._groups:
            self._groups = groups
            with suppress(BrokenPipeError):  # an enclosing supervisor is ending all descendants
                self._shell.stdin.write(b"".join(b"-%d " % one for one in groups) + b"\n")
