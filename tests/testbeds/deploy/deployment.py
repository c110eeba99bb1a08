"""What the three systems share: commands on the testbed's hosts, and checks of the cluster."""

import json
import os
import re
import subprocess
import threading
import time
from contextlib import contextmanager
from pathlib import Path

from tests import ROOT
from tests.support.polling import wait_until

TESTBED = Path(os.environ.get("TESTBED") or ROOT / "build/testbed").resolve()
SCRIPT = Path(__file__).with_name("testbed.sh")
SHARED = TESTBED / "shared"
"""The directory /shared of every host. /shared/release holds the files of the latest release."""
SOURCE = "/root/folkmoot"
HOLDER = f"{SOURCE}/tests/testbeds/deploy/holder.py"
TIMEOUT_S = 420
interrupted = threading.Event()


def run_testbed(*arguments, **options):
    environment = os.environ | {"TESTBED": str(TESTBED)}
    command = [SCRIPT, *arguments]
    return subprocess.run(command, env=environment, stdin=subprocess.DEVNULL, text=True, **options)


def until(condition):
    return wait_until(condition, timeout_s=180, interval_s=2)


class Deployment:
    """One test's cluster. A subclass adds the operations that `mistakes.py` uses."""

    host = "control"
    prelude = ""
    """Runs before each script on `host`, and defines the command `fm`."""

    def __init__(self, name):
        self.name = name
        self.directory = f"/shared/{name}"
        self.log = TESTBED / "logs" / f"{name}.log"
        self.log.write_text("")
        self.steps = 0
        self.pause_s = None

    def note(self, text):
        with self.log.open("a") as file:
            print(time.strftime("%X"), text, file=file)

    @contextmanager
    def step(self, title):
        self.note(f"=== {title}")
        yield
        self.steps += 1

    def testbed(self, *arguments, succeeds=True):
        """Return the output of testbed.sh. With `succeeds=None`, it may fail."""
        assert not interrupted.is_set(), "interrupted"
        done = run_testbed(*arguments, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
        output = f"{done.stdout}exit code {done.returncode}" if done.returncode else done.stdout
        self.note(output)
        assert done.returncode != 124, f"a command took over {TIMEOUT_S} s"
        assert succeeds in (None, not done.returncode), f"unexpected result: {output[-600:]}"
        return output.strip()

    def on(self, host, script, succeeds=True, prelude=""):
        self.note(f"{host}$ {script}")
        shell = "timeout", str(TIMEOUT_S), "bash", "-O", "expand_aliases", "-ec"
        return self.testbed("on", host, *shell, f"{prelude}\n{script}", succeeds=succeeds)

    def run(self, script, succeeds=True):
        """Run a script as the operator, in this test's directory."""
        prelude = f"mkdir -p {self.directory}; cd {self.directory}\n{self.prelude}"
        return self.on(self.host, script, succeeds, prelude)

    def write(self, name, content):
        (SHARED / self.name / name).write_text(json.dumps(content))

    def status(self):
        return json.loads(self.run("fm status --json 2>/dev/null || true") or "{}")

    def wait_healthy(self, members=3):
        def is_healthy():
            status = self.status()
            return status.get("health") == "healthy" and len(status["members"]) == members

        until(is_healthy)

    def check_lock(self):
        """Check that the holder has never lost its lock or a write, and still counts."""

        def progress():
            output = self.holder_output()
            assert "Traceback" not in output, output
            return re.findall(r"count (\d+) pause (\S+)", output)[-1:]

        before = until(progress)
        time.sleep(1)
        ((_, pause_s),) = until(lambda: (now := progress()) != before and now)
        self.pause_s = float(pause_s)

    @contextmanager
    def keeping_the_lock(self, title, members=3):
        with self.step(title):
            yield
            self.wait_healthy(members)
            self.check_lock()
