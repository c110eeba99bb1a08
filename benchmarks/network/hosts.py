"""Hosts as Linux network namespaces on one bridge, with a packet filter between them.

Everything runs inside `ISOLATED`. There is no route to any other network, and the kernel removes
all hosts and processes when the first process exits.
"""

from __future__ import annotations

import os
import shutil
import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

ISOLATED = [
    *("setpriv", "--pdeathsig=KILL"),
    *("unshare", "--net", "--mount", "--pid", "--mount-proc", "--kill-child"),
]
HUB = 254
"""The number of the bridge's own host, which runs DNS and the proxies."""


def missing() -> str:
    """Return why namespaces cannot be used here, or an empty string."""
    if not all(map(shutil.which, ("setpriv", "unshare", "ip", "ss", "nft"))):
        return "network namespaces need Linux with util-linux, iproute2 and nftables"
    try:
        run(*ISOLATED, "nft", "add table bridge faults")
    except RuntimeError as error:
        return f"network namespaces need root and bridge filtering: {error}"
    return ""


def run(*command: str, script: str = "") -> str:
    """Run a command, and return its output. Raises RuntimeError if it fails."""
    done = subprocess.run(
        command, input=script, capture_output=True, text=True, timeout=60, check=False
    )
    if done.returncode:
        raise RuntimeError(f"{' '.join(command)}: {done.stderr.strip()}")
    return done.stdout


def ip(host: int) -> str:
    return f"10.74.0.{host}"


class Network:
    """The bridge and its hosts, by number."""

    def __init__(self, directory: Path) -> None:
        if os.getpid() != 1 or run("ip", "route"):
            raise RuntimeError(f"this would change the network of {socket.gethostname()}")
        self._hosts: list[int] = []
        run("mount", "-t", "tmpfs", "run", "/run")  # for `ip netns`
        resolver = directory / "resolv.conf"
        resolver.write_text(f"nameserver {ip(HUB)}\n")
        target = Path("/etc/resolv.conf").resolve()
        if not target.exists() and target.is_relative_to("/run"):  # as with systemd-resolved
            target.parent.mkdir(parents=True, exist_ok=True)
            target.touch()
        run("mount", "--bind", str(resolver), str(target))
        # Without a fixed MAC address, a bridge may change it when a host is added.
        bridge = "link add hub address 02:00:00:00:00:01 up type bridge"
        run("ip", "-batch", "-", script=f"link set lo up\n{bridge}\n")
        self.add_hub_address(HUB)

    def add_hub_address(self, number: int) -> None:
        run("ip", "address", "add", f"{ip(number)}/24", "dev", "hub")

    def on(self, host: int) -> list[str]:
        """Return the prefix that runs a command on a host. Creates the host if it is new."""
        name = f"host{host}"
        if host not in self._hosts:
            self._hosts.append(host)
            cable = f"link add {name} up master hub type veth peer name eth0 netns {name}"
            run("ip", "-batch", "-", script=f"netns add {name}\n{cable}\n")
            setup = f"address add {ip(host)}/24 dev eth0\nlink set eth0 up\nlink set lo up\n"
            run("nsenter", f"--net=/run/netns/{name}", "ip", "-batch", "-", script=setup)
        return ["nsenter", f"--net=/run/netns/{name}"]

    @contextmanager
    def dropping(self, *matches: str) -> Iterator[None]:
        """Drop the packets that fit an nftables match. Neither end is notified."""
        rules = "".join(f"{match} drop\n" for match in matches)
        chain = f"chain drops {{ type filter hook prerouting priority 0\n{rules}}}"
        run("nft", "-f", "-", script=f"table bridge faults {{\n{chain}\n}}\n")
        try:
            yield
        finally:
            run("nft", "delete table bridge faults")

    def existing_connections(self) -> str:
        """Return a match for all TCP connections that are open now."""
        flows = [
            " . ".join(row.split()[-2:]).replace(":", " . ")
            for host in self._hosts
            for row in run(*self.on(host), "ss", "-Htn4", "state", "established").splitlines()
        ]
        return f"ip saddr . tcp sport . ip daddr . tcp dport {{ {', '.join(flows)} }}"
