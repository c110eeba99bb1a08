"""A command under a grant: its exit code, its signals, and its end."""

import os
import shlex
import signal
import subprocess
import sys
import time
from pathlib import Path

import anyio
import pytest

from folkmoot.cli.common.exits import NotExecutable, NotFound
from folkmoot.cli.common.running import Signals
from folkmoot.cli.jobs.child import find, run_guarded
from tests.support.polling import until
from tests.support.processes import is_running


def nobody(number: int) -> None:
    raise AssertionError(f"signal {number} with no command to pass it on to")


async def run(
    script: str,
    signals: Signals | None = None,
    *,
    grace_s: float = 5.0,
    stop_timeout_s: float = 10.0,
) -> int:
    return await run_guarded(
        ["sh", "-c", script],
        {"TOLD": "7"},
        signals or Signals(nobody),
        grace_s=grace_s,
        stop_timeout_s=stop_timeout_s,
    )


async def wait_for(path: Path) -> str:
    await until(lambda: path.exists() and path.read_text().endswith("\n"))
    return path.read_text().strip()  # noqa: ASYNC240


@pytest.mark.rotating
@pytest.mark.parametrize(
    ("script", "code"), [("exit 0", 0), ("exit 7", 7), ("kill -9 $$", 137), ("exit $TOLD", 7)]
)
async def test_the_childs_exit_code_is_returned(script: str, code: int) -> None:
    assert await run(script) == code


async def test_a_command_that_cannot_run_is_told_as_a_shell_does(tmp_path: Path) -> None:
    plain, broken = tmp_path / "plain", tmp_path / "broken"
    plain.touch()
    broken.write_bytes(b"\x00\x01")
    broken.chmod(0o700)
    with pytest.raises(NotFound, match="no-such-command was not found"):
        find(["no-such-command"])
    with pytest.raises(NotExecutable, match="plain is not executable"):
        find([str(plain)])
    find(["sh"])
    with pytest.raises(NotExecutable, match="broken: Exec format error"):
        await run_guarded([str(broken)], {}, Signals(nobody), grace_s=1, stop_timeout_s=1)


async def test_cancelled_it_is_asked_to_end_and_has_time_for_it(tmp_path: Path) -> None:
    ready, ended = tmp_path / "ready", tmp_path / "ended"
    script = f"trap 'echo yes > {ended}; exit 0' TERM; echo > {ready}; sleep 60 & wait"
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(run, script)
        await wait_for(ready)
        tasks.cancel_scope.cancel()
    assert ended.read_text() == "yes\n"


async def test_one_that_does_not_end_is_killed_after_the_grace_with_its_children(
    tmp_path: Path,
) -> None:
    pids = tmp_path / "pids"
    script = f"trap '' TERM; sleep 60 & echo $$ $! > {pids}; while :; do sleep 60; done"

    async def stubborn() -> None:
        await run(script, grace_s=0.3)

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(stubborn)
        found = [int(pid) for pid in (await wait_for(pids)).split()]
        begun = time.monotonic()
        tasks.cancel_scope.cancel()
    assert 0.25 <= time.monotonic() - begun < 5
    await until(lambda: not any(is_running(pid) for pid in found))


async def test_signals_are_passed_on(tmp_path: Path) -> None:
    ready = tmp_path / "ready"
    script = f"trap 'exit 42' USR1; echo > {ready}; while :; do sleep 0.05; done"
    signals = Signals(nobody)
    codes = []
    async with anyio.create_task_group() as tasks:
        await tasks.start(signals.run)

        async def guarded() -> None:
            codes.append(await run(script, signals))
            tasks.cancel_scope.cancel()

        tasks.start_soon(guarded)
        await wait_for(ready)
        os.kill(os.getpid(), signal.SIGUSR1)
    assert codes == [42]
    assert signals.deliver is nobody, "whoever had them before has them again"


async def test_one_that_does_not_obey_a_signal_to_end_is_killed(tmp_path: Path) -> None:
    """Else whoever waits for its lock would wait until somebody looks."""
    ready = tmp_path / "ready"
    signals = Signals(nobody)
    codes = []
    async with anyio.create_task_group() as tasks:
        await tasks.start(signals.run)

        async def stubborn() -> None:
            script = f"trap '' TERM; echo > {ready}; while :; do sleep 0.05; done"
            codes.append(await run(script, signals, stop_timeout_s=0.3))
            tasks.cancel_scope.cancel()

        tasks.start_soon(stubborn)
        await wait_for(ready)
        begun = time.monotonic()
        os.kill(os.getpid(), signal.SIGTERM)
    assert codes == [128 + signal.SIGKILL]
    assert 0.25 <= time.monotonic() - begun < 5
    assert signals.told_to_end


async def test_a_signal_that_nohup_ignores_stays_ignored() -> None:
    """Else a lock that was taken in the background would go with the terminal."""
    before = signal.signal(signal.SIGHUP, signal.SIG_IGN)
    got: list[int] = []
    try:
        async with anyio.create_task_group() as tasks:
            await tasks.start(Signals(got.append).run)
            os.kill(os.getpid(), signal.SIGHUP)
            os.kill(os.getpid(), signal.SIGUSR1)
            await until(lambda: bool(got))
            tasks.cancel_scope.cancel()
    finally:
        signal.signal(signal.SIGHUP, before)
    assert got == [signal.SIGUSR1]


@pytest.mark.skipif(sys.platform != "linux", reason="PR_SET_PDEATHSIG is Linux's")
async def test_when_we_are_killed_it_does_not_run_on_unguarded(tmp_path: Path) -> None:
    pid_file = tmp_path / "pid"
    guard = subprocess.Popen(  # noqa: ASYNC220
        [
            sys.executable,
            "-c",
            "import anyio\n"
            "from folkmoot.cli.jobs.child import run_guarded\n"
            "from folkmoot.cli.common.running import Signals\n"
            f"command = ['sh', '-c', 'echo $$ > {pid_file}; exec sleep 60']\n"
            "times = {'grace_s': 5, 'stop_timeout_s': 5}\n"
            "anyio.run(lambda: run_guarded(command, {}, Signals(print), **times))",
        ]
    )
    try:
        pid = int(await wait_for(pid_file))
        assert is_running(pid)
    finally:
        guard.kill()
        guard.wait()
    await until(lambda: not is_running(pid))


@pytest.mark.rotating
@pytest.mark.parametrize("ending", ["kill -TERM $PPID; wait", "exit 0"])
async def test_nothing_of_its_group_outlives_it(tmp_path: Path, ending: str) -> None:
    """Reproduces a job that ran on under another's lock, as the shell around it had ended."""
    pid = tmp_path / "pid"
    job = f"trap '' TERM; sleep 20 & echo $! > {pid}; trap - TERM"
    signals = Signals(nobody)
    async with anyio.create_task_group() as tasks:
        await tasks.start(signals.run)
        code = await run(f"{job}; {ending}", signals, grace_s=0.1, stop_timeout_s=0.3)
        tasks.cancel_scope.cancel()
    assert code == (0 if ending == "exit 0" else 143)
    await until(lambda: not is_running(int(pid.read_text())))


async def test_a_childs_background_processes_get_time_to_finish(tmp_path: Path) -> None:
    await run(f"(sleep 0.2; echo done > {tmp_path}/late) &")
    assert (tmp_path / "late").read_text() == "done\n"


on_linux = pytest.mark.skipif(sys.platform != "linux", reason="elsewhere only its group is known")


@pytest.mark.rotating
@on_linux
@pytest.mark.parametrize("leaves", ["setpgid(0, 0)", "setsid()"])
async def test_descendants_outside_its_group_are_ended_too(tmp_path: Path, leaves: str) -> None:
    """Reproduces `timeout 60 job`, which ran on under another's lock."""
    job = (
        f"import os, signal, time; os.{leaves}; signal.signal(15, signal.SIG_IGN); "
        "print(os.getpid(), flush=True); time.sleep(20)"
    )
    script = f"{shlex.quote(sys.executable)} -c '{job}' > {tmp_path}/pid; echo done"
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(lambda: run(script, grace_s=0.2))
        pid = int(await wait_for(tmp_path / "pid"))
        tasks.cancel_scope.cancel()
    assert not is_running(pid)


@on_linux
async def test_an_orphan_outside_its_group_is_waited_for(tmp_path: Path) -> None:
    late = f"echo > {tmp_path}/ready; sleep 0.3; echo > {tmp_path}/late"
    await run(f"timeout 9 sh -c '{late}' & until [ -e {tmp_path}/ready ]; do sleep 0.01; done")
    assert (tmp_path / "late").exists()


@on_linux
async def test_a_daemon_is_let_go(tmp_path: Path) -> None:
    await run(f"setsid -f sh -c 'echo $$ > {tmp_path}/pid; exec sleep 20'", stop_timeout_s=2)
    pid = int(await wait_for(tmp_path / "pid"))
    assert is_running(pid)
    os.kill(pid, signal.SIGKILL)
    os.waitpid(pid, 0)  # noqa: ASYNC222


@on_linux
async def test_orphans_are_reaped_while_the_child_runs(tmp_path: Path) -> None:
    orphan = f"(true & echo $! > {tmp_path}/pid)"
    with anyio.fail_after(10):
        await run(f"{orphan}; while [ -e /proc/$(cat {tmp_path}/pid) ]; do sleep 0.1; done")
