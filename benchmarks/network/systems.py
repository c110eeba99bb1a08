"""Three servers of Folkmoot or etcd, each on its own host, with TLS, names and default ports."""

from __future__ import annotations

import json
import ssl
import sys
from abc import ABC, abstractmethod
from contextlib import closing, suppress
from http.client import HTTPSConnection
from pathlib import Path

from benchmarks.harness.processes import Processes
from benchmarks.harness.systems import wait_for
from benchmarks.network.hosts import HUB, Network, ip, run
from benchmarks.network.services import Proxies, serve_dns
from folkmoot.settings.certificates import issue, make_authority

MEMBERS = 1, 2, 3
_PROXY_HOSTS_FROM = 200


class Cluster(ABC):
    """Clients reach member N as serverN.test, and the other members as peerN.test."""

    peer_port: int

    def __init__(self, directory: Path, *, has_proxies: bool) -> None:
        self.directory = directory
        self.network = Network(directory)
        self.processes = Processes(directory / "logs")
        self.proxies = Proxies()
        self._has_proxies = has_proxies
        self._records: dict[str, str] = {}
        serve_dns(ip(HUB), self._records)
        self.certificates = directory / "certs"
        make_authority(self.certificates, "network")
        self.client_tls, _ = issue(self.certificates, "client", "app")
        for n in MEMBERS:
            names = [f"server{n}.test", f"peer{n}.test"]
            issue(self.certificates, "node", str(n), hosts=names)
            self._register(n, host=n)
        for n in MEMBERS:
            self._start(n, host=n)

    def restart_on(self, member: int, host: int) -> None:
        """Start a stopped member at another IP address, and update DNS."""
        self._register(member, host)
        self._start(member, host)

    def _register(self, member: int, host: int) -> None:
        peer = host
        if self._has_proxies:
            self.network.add_hub_address(peer := _PROXY_HOSTS_FROM + host)
            self.proxies.add((ip(peer), self.peer_port), (ip(host), self.peer_port))
        self._records |= {f"server{member}": ip(host), f"peer{member}": ip(peer)}

    def _start(self, member: int, host: int) -> None:
        self.processes.start(member, [*self.network.on(host), *self.server(member, ip(host))])

    def leader(self) -> int:
        """Wait until all members follow one leader, and return it."""
        return int(wait_for(self._agreed_leader, "a healthy cluster"))

    @abstractmethod
    def _agreed_leader(self) -> int | None: ...

    @abstractmethod
    def server(self, member: int, address: str) -> list[str]:
        """Return the command that runs a member."""

    @abstractmethod
    def worker(self) -> list[str]:
        """Return the start of the command that `worker.py` describes."""


class Folkmoot(Cluster):
    peer_port = 7410
    url = "folkmoots://" + ",".join(f"server{n}.test" for n in MEMBERS)

    def server(self, member: int, address: str) -> list[str]:
        return [
            *(sys.executable, "-m", "folkmoot", "server", f"--node-id={member}"),
            f"--data-dir={self.directory}/data{member}",
            f"--tls={self.certificates}/node-{member}",
            f"--set=peer_listen={address}:7410",
            *(f"--member={n}=peer{n}.test:7410,server{n}.test:7400" for n in MEMBERS),
        ]

    def worker(self) -> list[str]:
        return [sys.executable, "-m", "benchmarks.network.worker", self.url]

    def _agreed_leader(self) -> int | None:
        command = sys.executable, "-m", "folkmoot", "status", "--json", f"--url={self.url}"
        with suppress(RuntimeError):
            status = json.loads(run("env", f"FOLKMOOT_TLS_DIRECTORY={self.client_tls}", *command))
            if status["health"] == "healthy":
                return int(status["leader"])
        return None


class Etcd(Cluster):
    """Its election timeout is lowered to Folkmoot's 0.5 s."""

    peer_port = 2380

    def server(self, member: int, address: str) -> list[str]:
        files = {"cert": "tls.crt", "key": "tls.key", "trusted-ca": "ca.crt"}
        return [
            *("etcd", f"--name=n{member}", f"--data-dir={self.directory}/data{member}"),
            "--election-timeout=500",
            "--pre-vote",
            "--experimental-peer-skip-client-san-verification",  # a proxy has another address
            "--initial-cluster=" + ",".join(f"n{n}=https://peer{n}.test:2380" for n in MEMBERS),
            f"--listen-client-urls=https://{address}:2379",
            f"--listen-peer-urls=https://{address}:2380",
            f"--advertise-client-urls=https://server{member}.test:2379",
            f"--initial-advertise-peer-urls=https://peer{member}.test:2380",
            *(
                f"--{side}{option}-file={self.certificates}/node-{member}/{name}"
                for side in ("", "peer-")
                for option, name in files.items()
            ),
        ]

    def worker(self) -> list[str]:
        endpoints = ",".join(f"https://server{n}.test:2379" for n in MEMBERS)
        return [str(self.directory.parent / "client"), endpoints, "network"]

    def _agreed_leader(self) -> int | None:
        context = ssl.create_default_context(cafile=self.client_tls / "ca.crt")  # noqa: TID251
        context.load_cert_chain(self.client_tls / "tls.crt", self.client_tls / "tls.key")
        leader = None
        for n in MEMBERS:
            connection = HTTPSConnection(f"server{n}.test", 2379, timeout=2, context=context)
            with closing(connection):
                connection.request("GET", "/metrics")
                metrics = connection.getresponse().read().splitlines()
            if b"etcd_server_has_leader 1" not in metrics:
                return None
            if b"etcd_server_is_leader 1" in metrics:
                leader = n
        return leader


SYSTEMS: dict[str, type[Cluster]] = {"folkmoot": Folkmoot, "etcd": Etcd}
