"""Another program removes or replaces the files of a shared directory that is in use."""

import os
import signal
import subprocess
import sys

import anyio
import pytest

import folkmoot.sync
from folkmoot.shared.control import query
from tests.support.polling import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.skipif(sys.platform != "linux", reason="needs Linux")]

HOLDER = """
import folkmoot.sync, sys
with folkmoot.sync.open(session_lifetime="process") as cluster, cluster.mutex("m"):
    print("holding", flush=True)
    sys.stdin.readline()
"""
# This is how rsync replaces files.
RENAME = 'cd copy && find {} -type f -exec mv {{}} "$DATA"/{{}} ";"'


def shell(shared, line):
    variables = {**os.environ, "DATA": str(shared.path)}
    subprocess.run(["sh", "-c", line], cwd=shared.path.parent, env=variables, check=True)


def stall_a_holder(shared):
    """Copy the directory, write more, and stop a process that holds a mutex."""
    with shared.open() as cluster:
        cluster.map("orders").set("early", 1)
        shell(shared, 'cp -a "$DATA" copy')
        cluster.map("orders").set("late", 2)
        holder = shared.start("-c", HOLDER)
        assert holder.stdout.readline() == "holding\n"
        holder.send_signal(signal.SIGSTOP)
    return holder


def assert_no_server_starts(shared):
    wait_until(lambda: not shared.layout.has_server())
    for url in shared.url, shared.path:
        with pytest.raises(folkmoot.DirectoryLocked, match="may still hold locks"):
            folkmoot.sync.open(url).start().close()


@pytest.mark.parametrize(
    "mistake",
    [
        RENAME.format("."),
        pytest.param('rm -r "$DATA"/log', marks=pytest.mark.rotating),
        pytest.param('rm -r "$DATA"/* "$DATA"/.shared', marks=pytest.mark.rotating),
        pytest.param('cp -r copy/. "$DATA"', marks=pytest.mark.rotating),
    ],
)
def test_the_server_stays_for_a_stalled_holder_and_its_data_can_be_saved(shared, mistake):
    holder, server = stall_a_holder(shared), shared.server_pid
    os.kill(server, signal.SIGSTOP)  # so that it sees the whole mistake, however busy the host is
    shell(shared, mistake)
    os.kill(server, signal.SIGCONT)
    wait_until(lambda: os.path.exists(shared.layout.log_lost) and shared.layout.has_server())
    assert wait_until(lambda: anyio.run(query, shared.layout)).pid == server
    with shared.open() as cluster:
        with pytest.raises(
            folkmoot.StorageError, match="writes are refused, because the data file"
        ):
            cluster.mutex("m").acquire(timeout=20)
        assert cluster.map("orders").get("late") == 2
    code, output = shared.cli("snapshot", "save", "saved.fm")
    if mistake.startswith("cp"):
        assert (code, "folkmoot export --all" in output) == (74, True), output
        assert '"late"' in shared.cli("export", "--all")[1]
    else:
        assert code == 0, output
        restore = (
            "snapshot",
            "restore",
            "--no-successor",
            "saved.fm",
            "--embedded",
            "--data-dir",
            "new",
        )
        assert shared.cli(*restore)[0] == 0
        with folkmoot.sync.open(shared.path.with_name("new")) as cluster:
            assert cluster.map("orders").get("late") == 2
    holder.send_signal(signal.SIGCONT)
    holder.communicate("\n")
    assert holder.returncode == 0


@pytest.mark.parametrize("ending", ["SIGKILL", pytest.param("SIGTERM", marks=pytest.mark.rotating)])
def test_no_server_follows_until_the_clients_have_closed(shared, ending):
    holder, server = stall_a_holder(shared), shared.server_pid
    shell(shared, RENAME.format("log"))
    wait_until(lambda: os.path.exists(shared.layout.log_lost))
    os.kill(server, getattr(signal, ending))
    assert_no_server_starts(shared)
    holder.kill()
    holder.wait()
    with shared.open() as cluster:
        cluster.map("orders").set("next", 3)
        assert cluster.map("orders").get("late") is None
        assert not os.path.exists(shared.layout.log_lost)


@pytest.mark.rotating
def test_files_that_are_replaced_while_no_server_runs(shared):
    stall_a_holder(shared)
    os.kill(shared.server_pid, signal.SIGKILL)
    shell(shared, RENAME.format("."))
    assert_no_server_starts(shared)
