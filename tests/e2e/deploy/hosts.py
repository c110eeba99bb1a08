"""Stand-ins for machines and containers: each has a folder, a name and an address of loopback.

Names are resolved by the system, from an /etc/hosts that only these processes see. Of what a file
says, only absolute paths and the addresses that mean "this machine" are replaced.
"""

from __future__ import annotations

import json
import os
import random
import re
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from tests.e2e.deploy.files import ROOT, Program

ISOLATED = "unshare", "--map-root-user", "--mount"
_WITH_NAMES = 'for f in hosts nsswitch.conf; do mount --bind "$0/$f" /etc/$f; done; exec "$@"'
_HOSTS_BYTES = 4000


def until(find: Callable[[], object]) -> Any:
    ends_at = time.monotonic() + 30
    while not (found := find()):
        assert time.monotonic() < ends_at, "waited in vain"
        time.sleep(0.1)
    return found


class Network:
    def __init__(self, folder: Path, exits: ExitStack) -> None:
        self.folder, self.exits = folder, exits
        self.hosts: list[Host] = []
        prefix = f"127.{random.SystemRandom().randrange(1, 255)}.{os.getpid() % 256}"
        self.addresses = (f"{prefix}.{number}" for number in range(1, 255))
        (folder / "nsswitch.conf").write_text("hosts: files\n")
        (folder / "hosts").touch()

    def publish(self) -> None:
        """Let names lead to where their hosts are now."""
        text = "".join(f"{one.address} {name}\n" for one in self.hosts for name in one.names)
        with (self.folder / "hosts").open("r+") as file:  # in place: it is mounted, and being read
            file.write(text.ljust(_HOSTS_BYTES))


class Host:
    def __init__(self, network: Network, name: str, program: Program) -> None:
        self.network, self.name, self.program = network, name, program
        self.names = [name]
        self.address = next(network.addresses)
        self.root = network.folder / name
        self.volume = self.root / "var/lib/folkmoot"
        (self.volume / "lost+found").mkdir(parents=True)
        self._log = self.root / "log"
        self._log.touch()
        network.hosts.append(self)

    @property
    def log(self) -> str:
        return self._log.read_text()

    def here(self, text: str) -> str:
        text = re.sub(r"/(etc|var/lib)/folkmoot", lambda found: f"{self.root}{found[0]}", text)
        text = text.replace("/opt/folkmoot/bin", str(Path(sys.executable).parent))
        text = text.replace("$PATH", os.environ["PATH"])
        return re.sub(r"\b(0\.0\.0\.0|127\.0\.0\.1)\b", self.address, text)

    def spawn(self, *command: str, **streams: Any) -> subprocess.Popen[str]:
        given = {"PATH": "/opt/folkmoot/bin:$PATH"} | self.program.environment
        process = subprocess.Popen(
            [*ISOLATED, "sh", "-ec", _WITH_NAMES, self.network.folder, *map(self.here, command)],
            env={name: self.here(text) for name, text in given.items()} | {"PYTHONPATH": str(ROOT)},
            text=True,
            **streams,
        )
        self.network.exits.enter_context(process)
        self.network.exits.callback(process.kill)
        return process

    def start(self) -> None:
        with self._log.open("a") as log:
            self.process = self.spawn(*self.program.command, stderr=log)

    def stop(self, exit_code: int = 0) -> None:
        self.process.send_signal(self.program.stop_signal)
        assert self.process.wait(self.program.grace_s) == exit_code, self.process

    def passes(self, probe: str = "readiness") -> bool:
        assert self.process.poll() is None, f"{self.name} has ended"
        line = self.here(self.program.probes[probe])
        clean = {"PATH": os.environ["PATH"]}  # no proxy
        return subprocess.run(line, shell=True, env=clean, capture_output=True).returncode == 0

    def ask(self, words: str) -> Any:
        """Return what a command says in JSON; None if it fails."""
        process = self.spawn("folkmoot", "--json", *words.split(), stdout=subprocess.PIPE)
        output, _ = process.communicate()
        return None if process.returncode else json.loads(output)

    @contextmanager
    def holding_a_lock(self) -> Iterator[None]:
        pipes = dict.fromkeys(("stdin", "stdout"), subprocess.PIPE)
        holder = self.spawn("folkmoot", "lock", "it", "--", "sh", "-c", "echo held; cat", **pipes)
        assert holder.stdout is not None
        assert holder.stdout.readline() == "held\n"
        yield
        assert holder.poll() is None, "the lock was lost"
        holder.communicate()
        assert holder.returncode == 0


def start(*hosts: Host) -> None:
    hosts[0].network.publish()
    for host in hosts:
        host.start()
    for host in hosts:
        until(host.passes)


def voters(admin: Host) -> dict[str, int]:
    rows = [one for one in admin.ask("member ls") or [] if one["part"] == "voter"]
    return {one["client_address"].partition(":")[0]: one["node_id"] for one in rows}
