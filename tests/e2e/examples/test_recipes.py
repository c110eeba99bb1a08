"""The recipe for a job that is done once per night does what its page says."""

import os
import re
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from tests import ROOT

PAGE = (ROOT / "docs" / "recipes.md").read_text()
NIGHT = PAGE.partition("\n## Once per night")[2].partition("\n## ")[0]
CRONTAB, SCRIPT, MARK_FIRST = re.findall(r"^```\w+\n(.*?)^```$", NIGHT, re.M | re.S)
PROGRAM = """
import datetime
import anyio
import folkmoot

async def main():
    night = datetime.date.today().isoformat()
    async with folkmoot.open() as cluster:
        nights = cluster.map("nights of the program")
        async with cluster.lock("nightly") as held:
            if not await nights.contains(night):
                print("the report of", night)
                await nights.set(night, "done", ttl=datetime.timedelta(days=7), fence=held)

anyio.run(main)
"""


@pytest.fixture
def environment(url: str, tmp_path: Path) -> dict[str, str]:
    """What cron gives to its jobs: the lines above them in the file, and little else."""
    given = dict(re.findall(r"^(\w+)=(.*)$", CRONTAB, re.M))
    assert given["FOLKMOOT_URL"].startswith("folkmoot://")
    program = tmp_path / "folkmoot"
    program.write_text(f'#!/bin/sh\nexec {shlex.quote(sys.executable)} -m folkmoot.cli "$@"\n')
    program.chmod(0o755)
    return {"FOLKMOOT_URL": url, "PATH": f"{tmp_path}:{os.defpath}", "HOME": str(tmp_path)}


def on_three_machines(command: str, environment: dict[str, str]) -> list[int]:
    machines = [subprocess.Popen(["sh", "-c", command], env=environment) for _ in range(3)]
    return [machine.wait(timeout=50) for machine in machines]


def install(directory: Path, report: str) -> str:
    """Put the script there, and a report; return what cron is to run."""
    for name, text in (("nightly.sh", SCRIPT), ("report.sh", f"#!/bin/sh\n{report}\n")):
        path = directory / name
        path.write_text(text.replace("/opt/app", str(directory)))
        path.chmod(0o755)
    command: str = CRONTAB.splitlines()[-1].split(maxsplit=6)[-1]
    return command.replace("/opt/app", str(directory))


@pytest.mark.rotating
def test_the_report_is_sent_once_though_its_first_sender_dies(
    tmp_path: Path, environment: dict[str, str]
) -> None:
    sent = tmp_path / "sent"
    command = install(tmp_path, f"echo $1 >> {sent}; test $(wc -l < {sent}) -gt 1 || kill $PPID")
    codes = on_three_machines(command, environment)
    assert sorted(map(bool, codes)) == [False, False, True], codes
    assert len(sent.read_text().splitlines()) == 2, "once in vain, and once"
    assert on_three_machines(command, environment) == [0, 0, 0]
    assert len(sent.read_text().splitlines()) == 2, "it is marked as done"


def test_with_the_mark_first_it_is_begun_once(tmp_path: Path, environment: dict[str, str]) -> None:
    sent = tmp_path / "sent"
    install(tmp_path, f"echo sent >> {sent}")
    # The other test has marked this night in the map of that name.
    command = MARK_FIRST.replace("/opt/app", str(tmp_path)).replace("nights", "begun")
    assert sorted(on_three_machines(command, environment)) == [0, 1, 1]
    assert sent.read_text() == "sent\n"


def test_the_program_does_the_same(url: str) -> None:
    machines = [
        subprocess.Popen(
            [sys.executable, "-c", PROGRAM],
            env={**os.environ, "FOLKMOOT_URL": url},
            stdout=subprocess.PIPE,
            text=True,
        )
        for _ in range(3)
    ]
    said = [machine.communicate(timeout=50)[0] for machine in machines]
    assert [machine.returncode for machine in machines] == [0, 0, 0]
    assert "".join(said).count("the report of") == 1
