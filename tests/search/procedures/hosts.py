"""Three hosts on loopback, whose configuration files are written once and never change."""

import json
import signal
import subprocess
import sys
from pathlib import Path

from folkmoot.cli.local.processes import plan
from tests.support.cli.member_files import write_member_files
from tests.support.cli.runner import cli
from tests.support.polling import wait_until

HOSTS = 1, 2, 3


def command(arguments, kill_at=0):
    program = [Path(__file__).with_name("killed.py"), kill_at] if kill_at else ["-m", "folkmoot"]
    return [sys.executable, *map(str, [*program, *arguments])]


class Hosts:
    def __init__(self, root):
        members = plan(len(HOSTS), 0)
        self.config = write_member_files(root, members)
        self.data = {host: path.with_name("data") for host, path in self.config.items()}
        self.client = {one.node_id: one.client_address for one in members}
        self.address = {one.node_id: f"{one.peer_address},{one.client_address}" for one in members}
        self.url = "folkmoot://" + ",".join(self.client.values())
        self.processes = {}

    def service(self, host):
        """Return the arguments with which the host's service runs."""
        return ["server", "--config", self.config[host]]

    def log(self, host):
        return self.config[host].with_name("log").read_text()

    def launch(self, host, arguments, kill_at=0):
        assert not self.runs(host)
        with self.config[host].with_name("log").open("w") as log:
            self.processes[host] = subprocess.Popen(
                command(arguments, kill_at), stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )

    def runs(self, host):
        return host in self.processes and self.processes[host].poll() is None

    def has_started(self, host):
        """Wait until the server listens or exits, and return whether it runs."""
        wait_until(lambda: not self.runs(host) or "clients at" in self.log(host), interval_s=0.05)
        assert "but had reached index" not in self.log(host), "a false report of a shortened log"
        return self.runs(host)

    def stop(self, *hosts, how=signal.SIGKILL):
        """Stop some servers, or by default all."""
        hosts = hosts or [*self.processes]
        for host in hosts:
            self.processes[host].send_signal(how)
        for host in hosts:
            self.processes[host].wait(60)
            del self.processes[host]

    def move_aside(self, host):
        """Rename the host's data directory if it has one, and return the new path."""
        data = self.data[host]
        aside = data.with_name(f"data.old-{len([*data.parent.glob('data.old-*')])}")
        return data.rename(aside) if data.exists() else None

    def status(self):
        return json.loads(cli("status --json", None, url=self.url).out or "{}")

    def wait_healthy(self):
        """Wait until exactly the running servers are the members, and all of them vote."""

        def is_healthy():
            for host in self.processes:
                assert self.has_started(host), f"host {host} exited: {self.log(host)[-600:]}"
            status = self.status()
            votes = [one["voter"] for one in status.get("members", ())]
            return status.get("health") == "healthy" and votes == [True] * len(self.processes)

        wait_until(is_healthy, 90, interval_s=0.2)
