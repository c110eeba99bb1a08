"""Run a recipe in several processes, and subject one of them or the cluster to a fault."""

import json
import os
import subprocess
import sys
from contextlib import ExitStack, contextmanager

from tests import ROOT
from tests.e2e.recipes import roles
from tests.support import recipes
from tests.support.polling import TIMEOUT_S, wait_until
from tests.support.processes import paused

FAULTS = "SIGKILL", "SIGSTOP", "SIGTERM", "restart"
SESSION_VARIABLE = "FOLKMOOT_CLIENT_SESSION_TIMEOUT_S"
# Only a session that is meant to expire is short, so that a slow host ends no other.
SHORT_SESSION_S, LONG_SESSION_S = 3, 60


class Rig(ExitStack):
    """The processes of one test, which are killed at its end."""

    def __init__(self, directory, url, restart_server, fault):
        super().__init__()
        self.directory, self.url, self.restart_server = directory, url, restart_server
        self.fault, self.ends_session = fault, fault in ("SIGKILL", "SIGSTOP")
        self.journal = roles.Journal(directory)
        self.heading = self.victim = None
        self.processes = []

    def load(self, heading):
        """Choose the recipe for all processes, and return this process's copy."""
        self.heading = heading
        recipe = recipes.load(heading, self.url)
        self.callback(recipe.cluster.close)
        recipe.cluster.wait_ready(timeout=TIMEOUT_S)
        return recipe

    def start(self, role, *arguments, count=1, changes=None, session_s=LONG_SESSION_S):
        """Start processes that call a method of `Roles`, and wait until they are ready."""
        plan = json.dumps([str(self.directory), self.heading, self.url, changes, role, arguments])
        command = sys.executable, "-m", roles.__name__, plan
        environment = {**os.environ, SESSION_VARIABLE: str(session_s)}
        if self.fault == "SIGSTOP":  # on shared://, a stopped process would keep its session
            environment["FOLKMOOT_CLIENT_SESSION_LIFETIME"] = "heartbeat"
        started = [subprocess.Popen(command, cwd=ROOT, env=environment) for _ in range(count)]
        for process in started:
            self.enter_context(process)
            self.callback(process.kill)
        self.processes += started
        wait_until(lambda: all(self.journal.values("ready", process) for process in started))
        return started

    def start_victim(self, role, *arguments):
        session_s = SHORT_SESSION_S if self.ends_session else LONG_SESSION_S
        [self.victim] = self.start(role, *arguments, session_s=session_s)

    @contextmanager
    def inject_fault(self):
        """Inject the fault. SIGSTOP lasts until the end of the block."""
        with ExitStack() as stack:
            match self.fault:
                case "SIGKILL":
                    self.victim.kill()
                    self.processes.remove(self.victim)
                case "SIGSTOP":
                    stack.enter_context(paused(self.victim.pid))
                    os.waitpid(self.victim.pid, os.WUNTRACED)
                case "SIGTERM":
                    self.victim.terminate()
                    wait_until(lambda: self.journal.values("terminated", self.victim))
                case "restart":
                    self.restart_server()
            yield
        if self.fault == "SIGTERM":
            self.join(self.victim)

    def open_gate(self):
        self.journal.gate.touch()

    def join(self, *processes):
        for process in processes:
            assert process.wait(TIMEOUT_S) == 0
            self.processes.remove(process)

    def stop_all(self):
        """Check that the remaining processes have survived, and that SIGTERM ends them cleanly."""
        for process in self.processes:
            assert process.poll() is None
            process.terminate()
        self.join(*self.processes)
