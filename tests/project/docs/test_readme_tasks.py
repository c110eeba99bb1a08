"""Each call in the README's "How do I...?" table does what its task says."""

import re
import shlex
import subprocess
import sys
from queue import SimpleQueue

import pytest

import folkmoot.sync
from tests import ROOT

SECTION = (ROOT / "README.md").read_text("utf-8").partition("## How do I")[2].partition("\n## ")[0]
CALLS = {
    task: re.findall(r"`([^`]+)`", cell)
    for task, cell in re.findall(r"^\| \[(.+?)\]\(.+?\) \| (.+) \|$", SECTION, re.M)
}
SHELL_TASK = "Lock a shell script"
# A program has {0} and {1} for the calls of its row, and must pass the listed values to see().
PROGRAMS = {
    "Run on only one host": (
        """
def clean_up(term): see("elected")
{0}.wait_elected()
second = {0}
while not cluster.election("clean-up").candidates(): pass
assert not second.is_leader
""",
        ["elected"],
    ),
    "Skip a call if another is running": (
        """
{0}
def load(): return "ran"
lease = cluster.lease(600)
cluster.lock("import").acquire(lease=lease)
see(load())
lease.revoke()
see(load())
""",
        [None, "ran"],
    ),
    "Do something at most once": ("{0}; see(1)\n{0}; see(2)\nsee('end')", [1, "end"]),
    "Read live feature flags": (
        """
{0}
flags.wait_for(cluster.map("flags").set("beta", True))
see({1})
flags.wait_for(cluster.map("flags").delete("beta"))
see({1})
""",
        [True, False],
    ),
    "Update a value atomically": ("see({0})\nsee({0})", [5, 10]),
    "Queue a job": ("{0}\nsee(cluster.queue('emails').get())", ["ann@example.com"]),
    "Run jobs, with retries": ("send = see\n{0}\ncluster.queue('emails').put('bob')", ["bob"]),
    "Wait for a job's result": (
        """
jobs = cluster.queue("jobs")
jobs.worker(lambda job: len(job.value)).start()
{0}
see({1})
""",
        [6],
    ),
    "Run a cron job (UTC)": ("def digest(): see('due')\n{0}", ["due"]),
    "See who is online": ("{0}; see(list({1}))\nsee(list({1}))", [["ann"], []]),
    "Share shards among workers": (
        """
def index(shard, term): cluster.set("indexed").add(shard)
{0}; see(cluster.set("indexed").cached().wait_until(lambda now: len(now) == 2, timeout=30))
""",
        [{"eu", "us"}],
    ),
    "Borrow a GPU or a port": (
        "def inner():\n    {0}; see({1})\n{0}; see({1}); inner()",
        ["cuda:0", "cuda:1"],
    ),
    "React to the state of several resources": (
        """
desired, running = cluster.map("desired"), cluster.map("running")
desired.set("web", 3)
def reconcile():
    see((dict(wanted), dict(actual)))
    if wanted == actual: raise StopIteration
    running.set_many(wanted)
try:
    {0}; reconcile()
except StopIteration: pass
""",
        [({"web": 3}, {}), ({"web": 3}, {"web": 3})],
    ),
    "Wait for a rate limit": ("{0}\nsee([one.name for one in cluster.resources()])", [["api"]]),
}


def test_every_row_is_tested():
    assert [*CALLS] == [*PROGRAMS, SHELL_TASK]
    assert SECTION.count("\n| ") == len(CALLS) + 1


@pytest.mark.heavy
@pytest.mark.parametrize("task", PROGRAMS)
def test_python_call(task):
    template, expected = PROGRAMS[task]
    program = template.format(*CALLS[task]).replace("0 7 * * *", "* * * * * *")  # every second
    seen = SimpleQueue()
    config = folkmoot.ClientConfig(session_timeout_s=60)
    with folkmoot.sync.open("memory://", config=config) as cluster:
        exec(program, {"cluster": cluster, "see": seen.put})
        assert [seen.get(timeout=30) for _ in expected] == expected


@pytest.mark.slow
@pytest.mark.skipif(sys.platform == "win32", reason="`folkmoot lock` runs no commands on Windows")
def test_shell_command(tmp_path):
    script = tmp_path / "report.sh"
    script.write_text('#!/bin/sh\necho "holding $FOLKMOOT_LOCK"\n')
    script.chmod(0o700)
    command = [sys.executable, "-m", *shlex.split(CALLS[SHELL_TASK][0])]
    assert subprocess.check_output(command, cwd=tmp_path, text=True) == "holding nightly\n"
