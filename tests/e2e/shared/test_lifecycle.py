"""Starting, replacing and stopping the background server."""

import os
import shutil
import signal
import stat
from contextlib import suppress
from pathlib import Path

import anyio
import attrs
import psutil
import pytest

import folkmoot.sync
from folkmoot.shared import directory
from folkmoot.shared.control import ServerInfo, query
from tests.e2e.shared.machines import Other, Tally
from tests.support.polling import wait_until
from tests.support.primitives.every_primitive import use_all
from tests.support.processes import paused
from tests.support.shared import can_lock

HOLDER = """
import folkmoot.sync, os, sys
with folkmoot.sync.open() as cluster, cluster.lock("held").hold() as held:
    if "fork" in sys.argv and not os.fork():
        sys.stdin.read()
        os._exit(0)
    print("holding", flush=True)
    sys.stdin.readline()
    cluster.map("m").set("k", "fenced", fence=held)
"""


def start_holder(shared, *arguments, timeout="600"):
    child = shared.start("-c", HOLDER, *arguments, FOLKMOOT_CLIENT_SESSION_TIMEOUT_S=timeout)
    assert child.stdout.readline() == "holding\n"
    return child


async def test_clients_share_data_and_the_last_close_frees_the_directory(shared):
    async with folkmoot.open(shared.url) as first:
        async with folkmoot.open(shared.url) as second, second.lock("l").hold():
            await second.map("m").set("k", 1)
            with pytest.raises(folkmoot.LockTimeout):
                await first.lock("l").acquire(timeout=0.05)
        assert await first.map("m").get("k") == 1
        with pytest.raises(folkmoot.DirectoryLocked, match="shared://"):
            await folkmoot.open(shared.path).start()
    assert not shared.layout.has_server()
    moved = shutil.copytree(shared.path, shared.path.with_name("copy"))
    async with folkmoot.open(moved) as embedded:
        assert await embedded.map("m").get("k") == 1


@pytest.mark.slow
async def test_every_primitive(shared):
    async with folkmoot.open(shared.url) as first, folkmoot.open(shared.url) as second:
        await use_all(first, second)


@pytest.mark.slow
def test_the_log_is_rotated(shared):
    directory.create(shared.layout)
    log = Path(shared.layout.log)
    for path in log, log.with_suffix(".log.1"):
        path.write_bytes(bytes(1 << 20))
    shared.open().start().close()
    assert log.stat().st_size < 1 << 16
    assert len(list(log.parent.glob("server.log*"))) == 2


def test_the_server_is_private_and_inherits_no_files(shared):
    with (shared.path.parent / "inherited").open("w") as file:
        os.set_inheritable(file.fileno(), True)
        with shared.open() as cluster:
            cluster.wait_ready()
            files = set()
            for descriptor in Path(f"/proc/{shared.server_pid}/fd").iterdir():
                with suppress(FileNotFoundError):
                    files.add(descriptor.readlink().name)
            assert "LOCK" in files
            assert "inherited" not in files
            tcp = [line.split()[9] for line in Path("/proc/net/tcp").read_text().splitlines()]
            assert not files & {f"socket:[{inode}]" for inode in tcp}
            for path in shared.path, *shared.path.rglob("*"):
                assert not stat.S_IMODE(path.stat().st_mode) & 0o077, path


HOOK = """
import os, threading
for name in "private", "inheritable":  # C libraries open the second kind
    descriptor = os.open(f"{__file__}.{name}", os.O_CREAT | os.O_WRONLY)
    os.set_inheritable(descriptor, name == "inheritable")
os.dup(2)
threading.Thread(target=threading.Event().wait, daemon=True).start()
"""


def test_the_server_keeps_what_a_startup_hook_has_opened(shared, tmp_path, monkeypatch):
    (tmp_path / "sitecustomize.py").write_text(HOOK)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=os.pathsep)
    with shared.open() as cluster:
        cluster.wait_ready()
        files = {Path(one.path).name for one in psutil.Process(shared.server_pid).open_files()}
    assert files >= {"sitecustomize.py.private", "sitecustomize.py.inheritable"}


@pytest.mark.slow
@pytest.mark.parametrize("deletes_lock_files", [False, True])
def test_a_paused_holder_keeps_its_lock_when_the_server_is_replaced(shared, deletes_lock_files):
    holder = start_holder(shared)
    holder.send_signal(signal.SIGSTOP)
    os.kill(shared.server_pid, signal.SIGKILL)
    if deletes_lock_files:
        shutil.rmtree(shared.layout.path)
    for _ in range(2):
        with shared.open() as cluster:
            assert not can_lock(cluster, 0.3)
    holder.send_signal(signal.SIGCONT)
    holder.communicate("\n")
    assert holder.returncode == 0


@pytest.mark.slow
def test_an_exclusive_opener_does_not_take_a_survivors_lock(shared):
    start_holder(shared).send_signal(signal.SIGSTOP)
    os.unlink(shared.layout.control)  # stops it, even if the tests run in a systemd service
    wait_until(lambda: not shared.layout.has_server())
    with folkmoot.sync.open(shared.path) as cluster:
        assert not can_lock(cluster, 0.3)


@pytest.mark.slow
def test_writes_apply_once_across_server_failures(shared):
    with shared.open() as cluster, cluster.lock("held").hold() as held:
        counter = cluster.counter("n")
        assert counter.add(1) == 1
        os.kill(shared.server_pid, signal.SIGKILL)
        assert counter.add(1) == 2
        before = shared.server_pid
        Path(shared.layout.socket).unlink()
        wait_until(lambda: shared.server_pid != before)
        assert counter.add(1) == 3
        cluster.map("m").set("k", 1, fence=held)


@pytest.mark.slow
def test_a_killed_first_opener_costs_only_its_own_grants(shared):
    holder = start_holder(shared, timeout="2")
    with shared.open() as cluster:
        before = shared.server_pid
        os.killpg(holder.pid, signal.SIGKILL)
        assert can_lock(cluster)
        assert shared.server_pid == before


@pytest.mark.slow
@pytest.mark.parametrize("reopen", ["url", "path"])
def test_after_all_clients_crash_the_server_exits_and_locks_are_free(shared, reopen):
    start_holder(shared, "fork").kill()  # its idle child lives on
    wait_until(lambda: not shared.layout.has_server())
    with folkmoot.sync.open(getattr(shared, reopen)) as cluster:
        assert can_lock(cluster)


@pytest.mark.slow
def test_a_client_paused_while_launching_blocks_no_other(shared):
    directory.create(shared.layout)
    assert shared.layout.spawn.try_acquire()
    with shared.open() as cluster:
        assert cluster.counter("n").add(1) == 1
    shared.layout.spawn.release()


@pytest.mark.slow
def test_calls_time_out_while_the_server_is_paused(shared, monkeypatch):
    with shared.open():
        monkeypatch.setattr("folkmoot.shared.attachment.SILENCE_S", 0.2)
        late, pid = shared.open(), shared.server_pid
        with paused(pid), pytest.raises(folkmoot.OperationTimeout):
            late.counter("n").add(1, timeout=0.2)
        with late:
            assert late.counter("n").add(1) == 1


@pytest.mark.slow
async def test_an_open_races_with_the_last_close(shared):
    cluster = await folkmoot.open(shared.url).start()
    for count, delay in enumerate([0, 0.002, 0.005, 0.02], 1):
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(cluster.close)
            await anyio.sleep(delay)
            cluster = await folkmoot.open(shared.url).start()
        assert await cluster.counter("n").add(1) == count
    await cluster.close()
    assert not shared.layout.has_server()


@pytest.mark.slow
async def test_a_cancelled_open_leaves_no_server(shared):
    with anyio.move_on_after(0.05) as scope:
        await folkmoot.open(shared.url).start()
    assert scope.cancelled_caught
    assert not shared.layout.has_server()


@pytest.mark.slow
def test_a_moved_directory_is_not_recreated(shared):
    with shared.open() as cluster:
        cluster.counter("n").add(1)
        pid, moved = shared.server_pid, shared.path.rename(shared.path.with_name("moved"))
        os.kill(pid, signal.SIGKILL)
        with pytest.raises(folkmoot.OperationTimeout, match="moved, deleted or replaced"):
            cluster.counter("n").get(timeout=1)
        assert not shared.path.exists()
        moved.rename(shared.path)
        assert cluster.counter("n").get() == 1


@pytest.mark.slow
def test_a_client_with_more_machines_replaces_the_server(shared):
    with shared.open() as plain, plain.lock("held").hold() as held:
        with shared.open(machines=[Tally]) as custom:
            tally = custom.resource(Tally, "t")
            assert tally.command(Tally.add) == 1
            with pytest.raises(folkmoot.ConfigError, match=r"lacks machine 'test\.other'"):
                shared.open(machines=[Other]).start()
            os.kill(shared.server_pid, signal.SIGKILL)
            assert tally.command(Tally.add) == 2
        plain.map("m").set("k", 1, fence=held)


@pytest.mark.slow
def test_a_client_that_could_not_restart_the_server_warns(shared, caplog, monkeypatch):
    def logged():
        return [text for text in caplog.messages if "could not restart" in text]

    def warnings_of(**options):
        caplog.clear()
        with shared.open(**options) as cluster:
            cluster.counter("c").add()
        return logged()

    with shared.open(machines=[Tally]) as custom:
        assert not warnings_of(), "the data does not need the machine yet"
        custom.resource(Tally, "t").command(Tally.add)
        assert not warnings_of(machines=[Tally])
        [warning] = warnings_of() or wait_until(logged)  # another thread runs the handlers
        assert "machine 'test.tally' version 1" in warning
        monkeypatch.setattr("folkmoot.shared.control.PROGRAM_LEVEL", 4)
        [warning] = warnings_of(machines=[Tally]) or wait_until(logged)
        assert "the data is at feature level" in warning


@pytest.mark.slow
def test_only_a_newer_compatible_release_replaces_the_server(shared, monkeypatch):
    own = ServerInfo.of([], "")

    def server_after_opening_as(**changes):
        monkeypatch.setattr(ServerInfo, "of", lambda *_: attrs.evolve(own, **changes))
        with shared.open():
            return anyio.run(query, shared.layout).pid

    with shared.open() as cluster, cluster.lock("held").hold() as held:
        before = shared.server_pid
        with pytest.raises(folkmoot.ConfigError, match="needs protocol 99"):
            server_after_opening_as(version="99.0.0", protocol=99)
        assert server_after_opening_as(version="0.0.1") == before
        assert server_after_opening_as(version="99.0.0") != before
        cluster.map("m").set("k", 1, fence=held)


@pytest.mark.slow
def test_a_lock_delay_applies_after_the_only_client_crashes(shared):
    program = HOLDER.replace('lock("held")', 'lock("held", lock_delay=600)')
    holder = shared.start("-c", program)
    assert holder.stdout.readline() == "holding\n"
    holder.kill()
    wait_until(lambda: not shared.layout.has_server())
    with shared.open() as cluster:
        assert not can_lock(cluster, 0.3)


@pytest.mark.slow
@pytest.mark.parametrize("change", ["move", "delete", "empty", "copy"])
def test_a_path_is_not_reused_while_clients_of_its_old_directory_live(shared, change):
    holder = start_holder(shared)
    holder.send_signal(signal.SIGSTOP)
    os.unlink(shared.layout.control)  # stops it, even if the tests run in a systemd service
    wait_until(lambda: not shared.layout.has_server())
    if change == "delete":
        shutil.rmtree(shared.path)
    elif change == "empty":
        for path in shared.path.iterdir():
            (shutil.rmtree if path.is_dir() else os.unlink)(path)
    else:
        moved = shared.path.rename(shared.path.with_name("moved"))
        if change == "copy":
            shutil.copytree(moved, shared.path)
    before = set(shared.path.parent.rglob("*"))
    for url in shared.url, shared.path:
        with pytest.raises(folkmoot.DirectoryLocked, match="moved, deleted or replaced"):
            folkmoot.sync.open(url).start().close()
    assert set(shared.path.parent.rglob("*")) == before
    folkmoot.sync.open(shared.path.with_name("sibling")).start().close()
    holder.kill()
    holder.wait()
    with folkmoot.sync.open(shared.path) as cluster:
        assert can_lock(cluster)


@pytest.mark.slow
@pytest.mark.parametrize("backend", ["asyncio", "trio"])
def test_a_frozen_clock(shared, backend):
    program = f"""
import anyio, folkmoot, freezegun
async def main():
    with freezegun.freeze_time("2020-01-01"):
        async with folkmoot.open() as cluster:
            print(await cluster.counter("n").add(1))
anyio.run(main, backend={backend!r})
"""
    assert shared.start("-c", program).communicate(timeout=25)[0] == "1\n"
