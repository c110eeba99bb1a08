"""Run the deployment files under real Docker, systemd and Kubernetes: `make test-deploy`.

Everything is kept in the directory $TESTBED, by default build/testbed.
"""

import argparse
import fcntl
import shutil
import signal
import subprocess
import sys
import time
import traceback
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from tests import ROOT
from tests.releases.released import LATEST
from tests.testbeds.deploy import chart_procedures, compose, mistakes, shared_directory, systemd
from tests.testbeds.deploy.compose import Compose
from tests.testbeds.deploy.deployment import (
    SHARED,
    TESTBED,
    Deployment,
    interrupted,
    run_testbed,
)
from tests.testbeds.deploy.kubernetes import Kubernetes
from tests.testbeds.deploy.shared_directory import Containers, Units
from tests.testbeds.deploy.systemd import Systemd


def _named(system, procedures, kinds=mistakes.KINDS):
    tests = {one.__name__: one for one in procedures}
    tests |= {f"wrong-{kind}": partial(mistakes.make_and_correct, kind) for kind in kinds}
    return {f"{system.__name__.lower()}-{name}": (system, test) for name, test in tests.items()}


EXCLUSIVE = _named(Kubernetes, chart_procedures.EXCLUSIVE, ())
TESTS = (
    _named(Systemd, systemd.TESTS)
    | _named(Units, [shared_directory.shared, shared_directory.shared_under_a_shell], ())
    | _named(Compose, compose.TESTS)
    | _named(Containers, [shared_directory.shared], ())
    | _named(Kubernetes, chart_procedures.TESTS)
    | EXCLUSIVE
)
GUESTS = {Systemd: Units, Compose: Containers}
"""The `shared://` deployment that runs on each system's hosts."""


class Control(Deployment):
    """The operator's workstation."""

    def boot(self):
        release = TESTBED / "release.tgz"
        archive = ["git", "archive", "--prefix=release/", "-o", release, LATEST]
        subprocess.run(archive, cwd=ROOT, check=True)
        self.testbed("prepare", ROOT, release)  # the last release may have other dependencies
        self.testbed("up", "control", ROOT)
        shutil.move(release, SHARED)
        script = f"""{systemd.INSTALL_PACKAGE}
            ln -s /opt/folkmoot/bin/folkmoot /usr/local/bin
            cd /shared; tar -xf release.tgz
            {systemd.CERTIFICATES}
            folkmoot certs issue client backup
            mkdir other; cd other
            {systemd.CERTIFICATES}"""
        self.on("control", script)


def report(text):
    sys.stderr.write(f"{time.strftime('%X')} {text}\n")


def boot(kind):
    """Start a system's hosts, unless an earlier run has kept them."""
    name = f"{kind.__name__.lower()}-boot"
    if not (SHARED / name).exists():
        report(name)
        kind(name).boot()
        (SHARED / name).touch()


def run_test(name):
    """Return the test's row of the result table."""
    kind, test = TESTS[name]
    shutil.rmtree(SHARED / name, ignore_errors=True)
    system, began, result = kind(name), time.monotonic(), "passed"
    try:
        system.set_up()
        test(system)
    except Exception as error:  # noqa: BLE001 - reported, and the other tests still run
        result = "FAILED"
        system.note(traceback.format_exc())
        print(f"{name}: {error}\nSee {system.log}", file=sys.stderr)
        system.diagnose()
    system.tear_down()
    pause = "" if system.pause_s is None else system.pause_s
    row = f"| {name} | {system.steps} | {pause} | {time.monotonic() - began:.0f} | {result} |"
    report(row)
    return row


def run_system(kind, names, jobs):
    names = [name for name in names if TESTS[name][0] in (kind, GUESTS.get(kind))]
    if not names:
        return []
    if kind is Kubernetes:
        boot(Compose)  # builds the image
    boot(kind)
    with ThreadPoolExecutor(jobs) as pool:
        rows = list(pool.map(run_test, [name for name in names if name not in EXCLUSIVE]))
    return rows + [run_test(name) for name in names if name in EXCLUSIVE]


def run_all(names, jobs):
    boot(Control)
    # A shared:// server must restart within a session timeout. Beside the Kubernetes tests, it may
    # not get enough CPU time for that.
    last = [name for name in names if TESTS[name][0] is Units]
    names = [name for name in names if name not in last]
    with ThreadPoolExecutor() as pool:
        on_hosts = pool.submit(run_system, Systemd, names, 1)  # its tests share the three hosts
        rows = run_system(Compose, names, jobs) + run_system(Kubernetes, names, jobs)
        return on_hosts.result() + rows + run_system(Systemd, last, 1)


def _interrupt(number, frame):
    interrupted.set()
    run_testbed("down", start_new_session=True)  # ends the commands that other threads wait for
    sys.exit(128 + number)


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.testbeds.deploy", description=__doc__)
    parser.add_argument("parts", nargs="*", default=[""], help=f"of the names {', '.join(TESTS)}")
    parser.add_argument("--jobs", type=int, default=3, help="tests of one system that run together")
    parser.add_argument(
        "--keep", action="store_true", help="reuse running hosts, and leave them up"
    )
    options = parser.parse_args()
    if unknown := [part for part in options.parts if not any(part in name for name in TESTS)]:
        parser.error(f"no test's name contains {unknown[0]!r}: see --help")
    names = [name for name in TESTS if any(part in name for part in options.parts)]
    if run_testbed("check").returncode:
        return 2
    if subprocess.run(["git", "cat-file", "-e", LATEST], cwd=ROOT).returncode:
        parser.exit(2, f"This clone lacks commit {LATEST}: run `git fetch --unshallow`.\n")
    if TESTBED.exists() and any(TESTBED.iterdir()) and not (TESTBED / "testbed.lock").exists():
        parser.exit(2, f"{TESTBED} holds other files: set TESTBED to an empty directory.\n")
    (TESTBED / "logs").mkdir(parents=True, exist_ok=True)
    with (TESTBED / "testbed.lock").open("w") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            parser.exit(2, f"Another run uses {TESTBED}: wait, or set TESTBED.\n")
        for number in signal.SIGINT, signal.SIGTERM, signal.SIGHUP:
            signal.signal(number, _interrupt)
        if not options.keep:
            run_testbed("down", check=True)
        try:
            rows = run_all(names, options.jobs)
        finally:
            if not options.keep:
                run_testbed("down", check=True)
    print("| test | steps | longest pause, s | duration, s | result |\n|---|--:|--:|--:|---|")
    print(*rows, sep="\n")
    return any("FAILED" in row for row in rows)


if __name__ == "__main__":
    sys.exit(main())
