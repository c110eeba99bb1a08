"""A command that runs only while a grant is held: a process group, ended with the grant.

- It has ended when its group and all its descendants have (`descendants.py`). What it leaves behind
  has some time, and is then ended.
- It gets the terminal when it asks for it, and job control never stops us (`terminal.py`).
- Signals that come to us are passed on to it. One that asks to end it has to obey in time: what it
  is guarded by is not ours alone.
- When the grant is lost, SIGTERM goes to all of them, and SIGKILL `grace_s` later.
- On Linux it is killed by the kernel should we be killed: it never runs on unguarded.
"""

from __future__ import annotations

import contextlib
import ctypes
import errno
import logging
import os
import shlex
import shutil
import signal
import subprocess
import sys
from collections.abc import Callable, Mapping, Sequence

import anyio

from folkmoot.cli.common.exits import NotExecutable, NotFound, TooLong
from folkmoot.cli.common.platforms import require_posix
from folkmoot.cli.common.running import TO_END, Signals
from folkmoot.cli.jobs.descendants import Descendants
from folkmoot.cli.jobs.terminal import Terminal

logger = logging.getLogger("folkmoot")

LOOK_S = 0.05
"""So often a command is looked at; more often while it is young."""
REAP_S = 1.0
"""So often the orphans of a running command are reaped."""
KILL_S = 1.0
"""So long SIGKILL is repeated, for what was forked meanwhile."""
_PR_SET_PDEATHSIG = 1


def find(command: Sequence[str]) -> None:
    """Refuse what cannot be run, before anything is locked. Raises NotFound or NotExecutable."""
    require_posix("running a command")
    if shutil.which(command[0]):
        return
    if os.path.exists(command[0]):
        raise NotExecutable(f"{shlex.quote(command[0])} is not executable")
    advice = ""
    if command[0].startswith("-"):
        advice = ": it was read as the command to run; put options before the other arguments"
    raise NotFound(f"{shlex.quote(command[0])} was not found{advice}")


async def run_guarded(
    command: Sequence[str],
    variables: Mapping[str, str],
    signals: Signals,
    *,
    grace_s: float,
    stop_timeout_s: float,
    in_front: bool = True,
) -> int:
    """Run `command` to its end; return its exit code, 128 + n if signal n ended it.

    Cancelled, it first ends the command: SIGTERM to all of it, SIGKILL after `grace_s`. A signal
    that asks us to end is passed on, and the command has `stop_timeout_s` to obey. So long it also
    has once the command's own process has ended. `in_front`: see `Terminal.share_with`.
    """
    before = signals.deliver
    with Terminal() as terminal, Descendants() as descendants:
        try:
            process = _start(command, {**variables, **terminal.variables})
        except OSError as error:
            kind = TooLong if error.errno == errno.E2BIG else NotExecutable
            raise kind(f"{command[0]}: {error.strerror}") from None
        terminal.share_with(process.pid, in_front=in_front)
        patience = anyio.CancelScope()

        def deliver(number: int) -> None:
            if number == signal.SIGTERM:
                _signal_all(process, descendants, number)
            else:  # as a terminal does: who has made a group passes it on, and twice may mean more
                _signal_group(process, number)
            if number in TO_END:
                end_at = anyio.current_time() + stop_timeout_s
                patience.deadline = min(patience.deadline, end_at)

        signals.deliver = deliver
        try:
            with patience:
                await _wait(process, descendants, terminal)
                if terminal.is_given and _exit_code(process) == 128 + signal.SIGINT:
                    signals.told_to_end = True  # Ctrl-C, which has reached only the command
                if not await _all_end(process, descendants, stop_timeout_s):
                    logger.warning("%s left processes running; terminating them", command[0])
        finally:
            with anyio.CancelScope(shield=True):
                await _end(process, descendants, 0.0 if patience.cancel_called else grace_s)
            signals.deliver = before
    return _exit_code(process)


def _exit_code(process: subprocess.Popen[bytes]) -> int:
    status = process.returncode
    assert status is not None, "the command has ended"
    return status if status >= 0 else 128 - status


def _start(command: Sequence[str], variables: Mapping[str, str]) -> subprocess.Popen[bytes]:
    on_linux = sys.platform == "linux"
    return subprocess.Popen(  # noqa: S603 - it is what the user asked for
        list(command),
        env={**os.environ, **variables},
        process_group=0,
        close_fds=False,  # it gets those that we were given, as `<(...)`; our own close on exec
        preexec_fn=_die_with_parent() if on_linux else None,  # noqa: PLW1509 - see there
    )


def _die_with_parent() -> Callable[[], object]:
    # Between fork and exec only prctl is called: it is looked up before the fork, takes no lock and
    # makes no object that other threads could have held.
    prctl = ctypes.CDLL(None, use_errno=False).prctl
    return lambda: prctl(_PR_SET_PDEATHSIG, int(signal.SIGKILL))


def _signal_group(process: subprocess.Popen[bytes], number: int) -> None:
    try:
        os.killpg(process.pid, number)
    except ProcessLookupError:
        pass
    except PermissionError:
        if process.poll() is None:
            raise


def _signal_all(process: subprocess.Popen[bytes], descendants: Descendants, number: int) -> None:
    for one in descendants.find_to_end(process.pid):
        if one.group != process.pid:
            with contextlib.suppress(ProcessLookupError, PermissionError):  # `_end` tells of it
                os.kill(one.pid, number)
    _signal_group(process, number)


async def _wait(
    process: subprocess.Popen[bytes], descendants: Descendants, terminal: Terminal
) -> None:
    """Wait for the command's own process. Not by `Popen.wait`, which does not tell of a stop."""
    pause_s, wants_terminal = 0.001, False
    reap_at = anyio.current_time() + REAP_S
    while True:
        pid, status = os.waitpid(process.pid, os.WNOHANG | os.WUNTRACED)  # noqa: ASYNC222
        if pid and not os.WIFSTOPPED(status):
            process.returncode = os.waitstatus_to_exitcode(status)
            return
        if pid and os.WSTOPSIG(status) in (signal.SIGTTIN, signal.SIGTTOU):
            wants_terminal = not terminal.give()
            if wants_terminal:
                logger.warning(
                    "the command is waiting for the terminal and keeps its grant; run `fg`"
                )
        elif wants_terminal:
            wants_terminal = not terminal.give()
        if anyio.current_time() >= reap_at:
            descendants.find(process.pid)
            reap_at = anyio.current_time() + REAP_S
        await anyio.sleep(pause_s)
        pause_s = min(pause_s * 1.5, LOOK_S)


async def _end(process: subprocess.Popen[bytes], descendants: Descendants, grace_s: float) -> None:
    """SIGTERM (and SIGCONT, for a stopped one cannot obey), wait, SIGKILL: to all of them."""
    kill_at = anyio.current_time() + grace_s  # first: finding processes is slow on a busy host
    if _any_alive(process, descendants):
        _signal_all(process, descendants, signal.SIGTERM)
        _signal_all(process, descendants, signal.SIGCONT)
        if not await _all_end(process, descendants, kill_at - anyio.current_time()):
            await _kill(process, descendants)
    process.wait()


async def _kill(process: subprocess.Popen[bytes], descendants: Descendants) -> None:
    with anyio.move_on_after(KILL_S):
        while _any_alive(process, descendants):
            _signal_all(process, descendants, signal.SIGKILL)
            await anyio.sleep(0.01)
        return
    logger.warning(
        "cannot terminate a process of the command: it belongs to another user or is stuck"
    )


async def _all_end(
    process: subprocess.Popen[bytes], descendants: Descendants, within_s: float
) -> bool:
    with anyio.move_on_after(within_s):
        while _any_alive(process, descendants):  # noqa: ASYNC110 - there is no event for it
            await anyio.sleep(LOOK_S)
        return True
    return False


def _any_alive(process: subprocess.Popen[bytes], descendants: Descendants) -> bool:
    process.poll()  # it counts until it is reaped
    return bool(descendants.find(process.pid)) or _group_alive(process)


def _group_alive(process: subprocess.Popen[bytes]) -> bool:
    try:
        os.killpg(process.pid, 0)
    except ProcessLookupError:
        return False
    except PermissionError:
        return True
    return True
