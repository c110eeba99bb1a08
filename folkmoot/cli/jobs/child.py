"""Runs a command in its own process group, and terminates it if the grant is lost.

- The command is finished when its process group and all its descendants have exited
  (`descendants.py`). Processes that it leaves behind are terminated after `stop_timeout_s`.
- The command gets the terminal when it needs it, and job control never suspends the supervising
  process (`terminal.py`).
- Signals are forwarded to the command. After SIGTERM or SIGINT, it must exit within
  `stop_timeout_s`, because other clients may be waiting for the grant.
- If the grant is lost, all of its processes get SIGTERM, and SIGKILL `grace_s` later.
- If the supervising process is killed, so are the command's processes (`killer.py`), so that they
  do not continue without the grant. On Linux, the kernel also kills the main process.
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
from folkmoot.cli.jobs.killer import Killer
from folkmoot.cli.jobs.terminal import Terminal

logger = logging.getLogger("folkmoot")

LOOK_S = 0.05
"""The longest interval between polls of a child process. A new child is polled more often."""
REAP_S = 1.0
"""How often the orphaned descendants of a running command are reaped."""
KILL_S = 1.0
"""How long SIGKILL is repeated, to catch processes that were forked in the meantime."""
_PR_SET_PDEATHSIG = 1


def find(command: Sequence[str]) -> None:
    """Raise NotFound or NotExecutable if the program cannot run. Call this before taking a lock."""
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
    session_files: Sequence[int] = (),
) -> int:
    """Run `command` and return its exit code, or 128 + n if signal n killed it.

    On cancellation, all of the command's processes get SIGTERM, and SIGKILL after `grace_s`.
    SIGTERM and SIGINT are forwarded, after which the command has `stop_timeout_s` to exit.
    Descendants get the same time once the main process has exited. See `Terminal.share_with` for
    `in_front`, and `Killer` for `session_files`.
    """
    before = signals.deliver
    with (
        Terminal() as terminal,
        Killer(session_files) as killer,
        Descendants(killer) as descendants,
    ):
        try:
            process = _start(command, {**variables, **terminal.variables, **killer.variables})
        except OSError as error:
            kind = TooLong if error.errno == errno.E2BIG else NotExecutable
            raise kind(f"{command[0]}: {error.strerror}") from None
        killer.aim_at({process.pid})
        terminal.share_with(process.pid, in_front=in_front)
        stop_scope = anyio.CancelScope()

        def deliver(number: int) -> None:
            if number == signal.SIGTERM:
                _signal_all(process, descendants, number)
            else:
                # Signal only the command's group, as a terminal does. A process that created
                # another group forwards the signal itself, and a duplicate could force an abrupt
                # exit.
                _signal_group(process, number)
            if number in TO_END:
                end_at = anyio.current_time() + stop_timeout_s
                stop_scope.deadline = min(stop_scope.deadline, end_at)

        signals.deliver = deliver
        try:
            with stop_scope:
                await _wait(process, descendants, terminal)
                if terminal.is_given and _exit_code(process) == 128 + signal.SIGINT:
                    signals.told_to_end = True  # Ctrl-C, which has reached only the command
                if not await _all_end(process, descendants, stop_timeout_s):
                    logger.warning("%s left processes running; terminating them", command[0])
        finally:
            with anyio.CancelScope(shield=True):
                await _end(process, descendants, 0.0 if stop_scope.cancel_called else grace_s)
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
        # Let the child inherit descriptors from the shell, as for `<(...)`. Those that this process
        # opened are closed on exec.
        close_fds=False,
        preexec_fn=_die_with_parent() if on_linux else None,  # noqa: PLW1509 - see there
    )


def _die_with_parent() -> Callable[[], object]:
    # Only prctl runs between fork and exec. It is looked up before the fork, so the child needs no
    # lock or object that another thread could have held.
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
            # `_kill` warns about any process that survives.
            with contextlib.suppress(ProcessLookupError, PermissionError):
                os.kill(one.pid, number)
    _signal_group(process, number)


async def _wait(
    process: subprocess.Popen[bytes], descendants: Descendants, terminal: Terminal
) -> None:
    """Wait for the main process to exit, giving it the terminal if it stops for lack of one.

    This polls `waitpid`, because `Popen.wait` does not report a stopped process.
    """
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
    """Send SIGTERM to all of the command's processes, and SIGKILL after `grace_s`.

    SIGCONT follows SIGTERM, because a stopped process cannot handle a signal.
    """
    # Set the deadline first, because finding the processes is slow on a busy host.
    kill_at = anyio.current_time() + grace_s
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
    process.poll()  # reap the main process, or its zombie would count as alive
    return bool(descendants.find(process.pid)) or _group_alive(process)


def _group_alive(process: subprocess.Popen[bytes]) -> bool:
    try:
        os.killpg(process.pid, 0)
    except ProcessLookupError:
        return False
    except PermissionError:
        return True
    return True
