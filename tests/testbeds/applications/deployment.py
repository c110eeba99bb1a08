"""The processes of one application, and the two kinds of store that it can use."""

import os
import shlex
import shutil
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import psutil

import folkmoot.sync
from folkmoot.cli.local.processes import free_ports
from folkmoot.shared.layout import Layout
from tests import ROOT

SITES = "tests.testbeds.applications.sites"
UWSGI = Path(sys.executable).with_name("uwsgi")
WORKERS = 2
SESSION_TIMEOUT_S = 3


class Service:
    """A Python module, or uWSGI, that runs in its own process group, and appends to NAME.log."""

    def __init__(self, directory, name, command, **variables):
        self.name, self._directory, self._command = name, directory, command
        inherited = {k: v for k, v in os.environ.items() if not k.startswith("FOLKMOOT_")}
        self._environment = {**inherited, "PYTHONPATH": str(ROOT), **variables}
        self.process = None

    def start(self):
        name, *arguments = shlex.split(self._command)
        program = [UWSGI] if name == "uwsgi" else [sys.executable, "-m", name]
        with (self._directory / f"{self.name}.log").open("ab") as log:
            self.process = subprocess.Popen(
                [*program, *arguments],
                cwd=self._directory,
                env=self._environment,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    def has_exited(self):
        return self.process is None or self.process.poll() is not None

    def workers(self):
        """Return the IDs of its live children, except for auxiliary processes."""
        found = set()
        for child in [] if self.has_exited() else psutil.Process(self.process.pid).children():
            with suppress(psutil.NoSuchProcess, ProcessLookupError):
                is_in_group = os.getpgid(child.pid) == self.process.pid
                if is_in_group and "resource_tracker" not in " ".join(child.cmdline()):
                    found.add(child.pid)
        return found

    def kill(self):
        """Kill it with all of its workers."""
        if self.process is not None:
            with suppress(ProcessLookupError):
                os.killpg(self.process.pid, signal.SIGKILL)
            self.process.wait()
            self.process = None


def application(directory, plan, url, port):
    """Return the application's services. The first is the web server."""
    if plan.site == "fastapi":
        web = f"uvicorn --port {port} --no-access-log --timeout-worker-healthcheck 15"
    else:  # with its default timeouts, it would hide a frozen worker by replacing it
        web = f"gunicorn --bind 127.0.0.1:{port} --timeout 600 --graceful-timeout 600"
    commands = {"web": f"{web} --workers {WORKERS} {plan.options} {SITES}.{plan.site}_site:app"}
    if plan.site == "django":
        celery = f"celery -A {SITES}.tasks"
        commands["tasks"] = f"{celery} worker --concurrency {WORKERS}"
        commands["beat"] = f"{celery} beat --scheduler folkmoot.integrations.celery:Scheduler"
        # The processes would race to create the broker's tables.
        create = "import kombu; kombu.Connection('sqla+sqlite:///broker.db').SimpleQueue('celery')"
        subprocess.check_call([sys.executable, "-c", create], cwd=directory)
    variables = {
        "FOLKMOOT_URL": url,
        "FOLKMOOT_CLIENT_SESSION_TIMEOUT_S": str(SESSION_TIMEOUT_S),
        "FOLKMOOT_CLIENT_SESSION_LIFETIME": plan.lifetime,
        "PLANTED_BUG": plan.bug,
        "HOME": str(directory),  # for gunicorn's control socket
    }
    return [Service(directory, name, command, **variables) for name, command in commands.items()]


class Store:
    """A data directory, used through `shared://` or served by `folkmoot server` over TCP."""

    def __init__(self, directory, kind):
        self._directory, self._data = directory, directory / "data"
        self.url, self._service = f"shared://{self._data}", None
        if kind == "tcp":
            client, peer = (f"127.0.0.1:{port}" for port in free_ports(2))
            listen = f"--set client_listen={client} --set peer_listen={peer}"
            self.url = f"folkmoot://{client}"
            self._service = Service(
                directory, "server", f"folkmoot server --data-dir data {listen}"
            )

    def start(self):
        """Start the server. On `shared://`, the workers do that."""
        if self._service is not None:
            self.kill()
            self._service.start()

    def server(self):
        """Return the process that holds the directory, if any."""
        with suppress(IndexError, FileNotFoundError, psutil.NoSuchProcess):
            if Layout(str(self._data)).serving.is_held():
                return psutil.Process(int((self._data / "LOCK").read_text().split()[1]))
        return None

    def kill(self):
        if self._service is not None:
            self._service.kill()
        elif server := self.server():
            with suppress(psutil.NoSuchProcess):
                server.kill()

    def open(self):
        return folkmoot.sync.open(self.url, config=folkmoot.ClientConfig(operation_timeout_s=30))

    def back_up(self):
        self._run("snapshot", "save", "backup", "--url", self.url, "--timeout", "30")

    def restore(self):
        shutil.rmtree(self._data)
        self._run(
            "snapshot", "restore", "--no-successor", "backup", "--embedded", "--data-dir", "data"
        )
        (self._directory / "backup").unlink()

    def _run(self, *arguments):
        command = [sys.executable, "-m", "folkmoot", *arguments]
        subprocess.check_output(command, cwd=self._directory, timeout=60)
