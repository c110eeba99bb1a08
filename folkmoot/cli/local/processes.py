"""Real servers as child processes on this machine, for `up`, `demo` and tests.

Each server has a configuration file and a log of its own, side by side in one directory:

    DIR/node-1.toml   what `folkmoot server --config` takes
    DIR/node-1.log    what the server says
    DIR/node-1/       its data

Only processes that were started here are ever ended, each by its own handle. Should the parent be
killed, its end of each server's standard input closes, and the servers stop by themselves.
"""

from __future__ import annotations

import contextlib
import json
import os
import secrets
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

import anyio
import attrs

from folkmoot.cli.common.exits import ServerDied
from folkmoot.cli.local.ports import HOST, Reservation
from folkmoot.cli.local.ports import free_ports as free_ports
from folkmoot.client.url import SCHEME, SECURE_SCHEME
from folkmoot.core.config import Member
from folkmoot.core.diagnostics.error_text import error_text
from folkmoot.core.errors import ConfigError, Unavailable
from folkmoot.core.protocol.address import parse_address
from folkmoot.core.types import NodeId
from folkmoot.runtime import new_directory
from folkmoot.runtime.data_layout import is_data_directory
from folkmoot.runtime.system.processes import ask_to_stop, ending, start_child
from folkmoot.runtime.system.socket_options import allow_rebinding
from folkmoot.settings import config_sources

TLS_VARIABLE = "FOLKMOOT_TLS_DIRECTORY"
"""Names a client's certificate directory. Servers do not inherit this variable, because their
configuration files name their own certificates.
"""
CERTIFICATES, CLIENT = "certs", "me"
"""The subdirectory for certificates, and the name in the generated client certificate."""
PEER_PORT_OFFSET = 10
"""A server's peer port is its client port plus this offset, unless free ports are picked."""
ADMIN_PORT_OFFSET = 20
STOP_TIMEOUT_S = 10.0
"""How long a server has to stop gracefully before it is killed."""
_PROGRAM = (sys.executable, "-P", "-m", "folkmoot.cli")


@attrs.define(eq=False)
class LocalServer:
    """One server process. It may be started again after it has ended."""

    member: Member
    directory: Path
    machines: Sequence[str] = ()
    """Its --machine options."""
    process: subprocess.Popen[bytes] | None = None
    admin_address: str = ""
    allowed_users: Sequence[str] = ()
    joined_as: int = 0
    """The server's current member ID, or 0 until known. It differs from `node_id` if the server has
    rejoined as a new member.
    """
    _read_bytes: int = 0

    @property
    def node_id(self) -> int:
        """The server's initial member ID, which also names its files."""
        return self.member.node_id

    @property
    def member_id(self) -> int:
        """The server's current member ID, as `folkmoot status` shows it."""
        return self.joined_as or self.node_id

    @property
    def config_path(self) -> Path:
        """Its configuration file."""
        return self.directory / f"node-{self.node_id}.toml"

    @property
    def arguments(self) -> list[str]:
        """The arguments to `folkmoot` that start this server."""
        machines = [f"--machine={machine}" for machine in self.machines]
        page = [
            f"--set=admin.listen={self.admin_address}",
            "--set=admin.anonymous_actions=true",
            "--set=admin.browse_data=true",
        ]
        users = [f"--allow-user={user}" for user in self.allowed_users]
        more = [*machines, *users, *(page if self.admin_address else ())]
        return ["server", "--config", str(self.config_path), *more]

    @property
    def log_path(self) -> Path:
        """Where its standard error goes."""
        return self.directory / f"node-{self.node_id}.log"

    @property
    def pid(self) -> int:
        """Its process id; 0 before it was started."""
        return self.process.pid if self.process else 0

    @property
    def running(self) -> bool:
        """Whether the process has started and has not exited."""
        return self.process is not None and self.process.poll() is None

    def start(self) -> None:
        """Start the server in its own process group, so that Ctrl-C reaches only the parent."""
        assert not self.running, f"server {self.node_id} runs already as {self.pid}"
        if self.process is None and self.log_path.exists():
            self._read_bytes = self.log_path.stat().st_size  # skip the log of earlier runs
        self.kill()  # reap the previous process, if it exited by itself
        with open(self.log_path, "ab") as log:
            self.process = start_child(
                [*_PROGRAM, *self.arguments, "--stop-with-stdin"],
                {name: value for name, value in os.environ.items() if name != TLS_VARIABLE},
                log,
            )

    def signal(self, number: signal.Signals) -> None:
        """Send a signal, if the process is still there."""
        if self.process is not None and self.process.poll() is None:
            self.process.send_signal(number)

    def kill(self) -> None:
        """Kill the process if it is still running, and reap it."""
        if self.process is not None:
            self.process.kill()
            self.process.wait()
            if self.process.stdin is not None:
                self.process.stdin.close()

    def new_lines(self) -> list[str]:
        """Return the complete lines that the server has logged since the previous call."""
        try:
            with open(self.log_path, "rb") as log:
                log.seek(self._read_bytes)
                text, newline, _ = log.read().rpartition(b"\n")
        except FileNotFoundError:
            return []
        self._read_bytes += len(text) + len(newline)
        return text.decode(errors="replace").splitlines()

    def describe_exit(self, count: int = 5) -> str:
        """Describe the process's exit status, followed by the last `count` lines of its log."""
        status = self.process.poll() if self.process else None
        how = "is running" if status is None else ending(status)
        with contextlib.suppress(FileNotFoundError):
            lines = self.log_path.read_text("utf-8", errors="replace").splitlines()[-count:]
            return "\n".join([f"server {self.node_id} {how}; the end of {self.log_path}:", *lines])
        return f"server {self.node_id} {how}"


@attrs.define(eq=False)
class LocalCluster:
    """A cluster of local server processes whose files share one directory."""

    directory: Path
    servers: list[LocalServer]
    keep: bool = False
    """Whether to keep a temporary directory for inspection, instead of deleting it at the end."""
    ports: Reservation = attrs.field(factory=Reservation)
    has_picked_ports: bool = False
    """Whether the kernel chose the ports. If so, another cluster may have reserved nearby ones."""

    @property
    def certificate(self) -> Path | None:
        """The directory of the client certificate, or None if the cluster does not use TLS."""
        folder = self.directory / CERTIFICATES / f"client-{CLIENT}"
        return folder if folder.exists() else None

    @property
    def url(self) -> str:
        """The URL with which clients connect."""
        scheme = SCHEME if self.certificate is None else SECURE_SCHEME
        return scheme + ",".join(self.addresses)

    @property
    def addresses(self) -> list[str]:
        """Where clients reach the servers."""
        return [server.member.client_address for server in self.servers]

    def add_pages(self) -> None:
        """Assign each server an admin port for the web console, effective at its next start.

        The port is `ADMIN_PORT_OFFSET` above the client port if that is free, or else any free one.
        """
        members = [server.member for server in self.servers]
        taken = {one.client_address for one in members} | {one.peer_address for one in members}
        for server in self.servers:
            port = parse_address(server.member.client_address)[1] + ADMIN_PORT_OFFSET
            is_ours = f"{HOST}:{port}" in taken
            if is_ours or not self.ports.add(port, exclusive=self.has_picked_ports):
                (port,) = self.ports.pick(1)
            server.admin_address = f"{HOST}:{port}"
            taken.add(server.admin_address)

    def allow_users(self, users: Sequence[str]) -> None:
        """Let further local users connect to each server, from its next start."""
        for server in self.servers:
            server.allowed_users = users

    def page(self, node_id: int) -> str:
        """Return the URL of a server's web console. Call `add_pages` first."""
        return f"http{'s' if self.certificate else ''}://{self.server(node_id).admin_address}"

    def server(self, node_id: int) -> LocalServer:
        """The server with that id."""
        return next(server for server in self.servers if server.node_id == node_id)

    def start(self) -> None:
        """Start every server that is not running."""
        for server in self.servers:
            if not server.running:
                server.start()

    async def wait_ready(self, timeout_s: float) -> int:
        """Wait until the cluster has a leader, and return its node ID.

        Raises ServerDied as soon as any server exits, and Unavailable after `timeout_s`.
        """
        from folkmoot.cli.common.members import look

        with anyio.move_on_after(timeout_s):
            while True:
                for server in self.servers:
                    if not server.running:
                        raise ServerDied(server.describe_exit())
                with contextlib.suppress(Unavailable):
                    view = await look(self.addresses, timeout_s=1.0)
                    if view.leader is not None:
                        ids = {one.client_address: one.node_id for one in view.members}
                        for server in self.servers:
                            server.joined_as = ids.get(server.member.client_address, 0)
                        return view.leader.node_id
                await anyio.sleep(0.05)
        raise Unavailable(
            f"the servers elected no leader within {timeout_s:g} s; "
            f"{self.servers[0].describe_exit()}"
        )

    async def stop(self) -> None:
        """Stop all servers, and kill any left after `STOP_TIMEOUT_S`. This ignores cancellation."""
        with anyio.CancelScope(shield=True):
            for server in self.servers:
                if server.process is not None:
                    ask_to_stop(server.process)
            with anyio.move_on_after(STOP_TIMEOUT_S):
                while any(server.running for server in self.servers):  # noqa: ASYNC110 - no event
                    await anyio.sleep(0.02)
            self.kill()

    def kill(self) -> None:
        """Kill and reap all server processes."""
        for server in self.servers:
            server.kill()


@contextlib.contextmanager
def local_cluster(
    *,
    nodes: int | None = None,
    port: int | None = None,
    data: str | None = None,
    machines: Sequence[str] = (),
    tls: bool = False,
) -> Iterator[LocalCluster]:
    """Configure a local cluster of `nodes` servers (3 by default), without starting them.

    Client ports start at `port`, and 0 picks free ports. The files are kept in `data`, and an
    existing cluster there is reused. Without `data`, they are in a temporary directory that is
    removed at the end. No server outlives the block, and the ports stay reserved throughout. With
    `tls`, each server gets a certificate, and this process uses a client certificate in the block.

    Raises ConfigError, before anything is written, if a port is in use or the arguments conflict
    with the cluster in `data`.
    """
    directory = Path(data).absolute() if data else Path(tempfile.mkdtemp(prefix="folkmoot-"))
    cluster: LocalCluster | None = None
    ports = Reservation()
    try:
        members = read_layout(directory, nodes, port)
        picks_ports = port == 0 and not members
        if members and tls and not (directory / CERTIFICATES).exists():
            raise ConfigError(
                f"{directory} holds a cluster without certificates: omit --tls, or choose another "
                "directory"
            )
        if members:
            check_ports(
                members,
                f"the cluster in {directory} keeps its ports and may already be running; stop "
                "the process that uses this port",
            )
        else:
            members = plan(nodes or 3, 7400 if port is None else port, ports.pick)
            check_ports(members, "another cluster may be running; choose other ports with --port")
            write_layout(directory, members, tls=tls)
        if not picks_ports:
            for member in members:
                for address in (member.client_address, member.peer_address):
                    ports.add(parse_address(address)[1])
        servers = [LocalServer(member, directory, machines) for member in members]
        cluster = LocalCluster(directory, servers, ports=ports, has_picked_ports=picks_ports)
        with _client_of(cluster):
            yield cluster
    finally:
        if cluster is not None:
            cluster.kill()
        ports.close()
        if data is None and not (cluster is not None and cluster.keep):
            shutil.rmtree(directory, ignore_errors=True)


@contextlib.contextmanager
def _client_of(cluster: LocalCluster) -> Iterator[None]:
    """Replace the TLS environment variables with those for `cluster` during the block."""
    names = TLS_VARIABLE, "FOLKMOOT_TLS_TOKEN", "FOLKMOOT_TLS_TOKEN_FILE"
    before = {name: os.environ.pop(name) for name in names if name in os.environ}
    try:
        if cluster.certificate is not None:
            os.environ[TLS_VARIABLE] = str(cluster.certificate)
        yield
    finally:
        os.environ.pop(TLS_VARIABLE, None)
        os.environ.update(before)


@contextlib.contextmanager
def newcomer(
    addresses: Sequence[str], machines: Sequence[str], tls: str, has_left: Callable[[], bool]
) -> Iterator[LocalServer]:
    """Configure a server that will join the cluster at these client addresses.

    The server is killed at the end of the block. Its temporary directory is removed only if it has
    left the cluster or has no data, because the cluster may otherwise still need its vote.

    `tls` is a client certificate directory from `up --tls`, or empty. The certificate authority in
    its parent directory issues the server's certificate.
    """
    secure = ""
    if tls:
        from folkmoot.settings.certificates import issue

        folder, _ = issue(Path(tls).absolute().parent, "node", f"added-{secrets.token_hex(3)}")
        secure = f"\n[tls]\ndirectory = {json.dumps(str(folder), ensure_ascii=False)}\n"
    ports = Reservation()
    (member,) = plan(1, 0, ports.pick)
    directory = Path(tempfile.mkdtemp(prefix="folkmoot-"))
    (directory / f"node-{member.node_id}.toml").write_text(
        f'data_dir = "data"\npeer_address = "{member.peer_address}"\n'
        f'client_address = "{member.client_address}"\n\n'
        f'[join]\naddresses = "{",".join(addresses)}"\n{secure}',
        "utf-8",
    )
    server = LocalServer(member, directory, machines)
    try:
        yield server
    finally:
        server.kill()
        ports.close()
        if has_left() or not is_data_directory(directory / "data"):
            shutil.rmtree(directory, ignore_errors=True)


def plan(nodes: int, port: int, pick: Callable[[int], list[int]] = free_ports) -> list[Member]:
    """Assign addresses to the members. With port 0, `pick` chooses them."""
    if port:
        clients = [port + i for i in range(nodes)]
        peers = [port + PEER_PORT_OFFSET + i for i in range(nodes)]
    else:
        found = pick(2 * nodes)
        clients, peers = found[:nodes], found[nodes:]
    return [
        Member(
            node_id=NodeId(i + 1),
            peer_address=f"{HOST}:{peers[i]}",
            client_address=f"{HOST}:{clients[i]}",
        )
        for i in range(nodes)
    ]


def check_ports(members: Sequence[Member], advice: str) -> None:
    """Raise ConfigError, with `advice`, for the first of the members' ports that is unavailable."""
    for member in members:
        for address in (member.client_address, member.peer_address):
            if error := why_taken(address):
                host, port = parse_address(address)
                cause = error_text(error)
                raise ConfigError(f"port {port} on {host} cannot be used: {cause}; {advice}")


def bind_address(address: str) -> tuple[socket.AddressFamily, tuple[Any, ...]]:
    """Resolve a listen address as a server does, preferring IPv4. Raises OSError."""
    found = socket.getaddrinfo(*parse_address(address), type=socket.SOCK_STREAM)
    family, *_, place = min(found, key=lambda one: one[0] != socket.AF_INET)
    return family, place


def why_taken(address: str) -> OSError | None:
    """Try to bind `address`. Return the error, or None if the address is free."""
    try:
        family, place = bind_address(address)
        with socket.socket(family) as probe:
            allow_rebinding(probe)
            probe.bind(place)
    except OSError as error:
        return error
    return None


def write_layout(directory: Path, members: Sequence[Member], *, tls: bool = False) -> None:
    """Write a configuration file for each server, and certificates where they are wanted."""
    new_directory.check_path(directory)
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    new_directory.claim_if_empty(directory)
    cluster = f"local-{secrets.token_hex(3)}"
    tables = "".join(
        f"\n[[members]]\nnode_id = {member.node_id}\n"
        f'peer_address = "{member.peer_address}"\nclient_address = "{member.client_address}"\n'
        for member in members
    )
    secure = '\n[tls]\ndirectory = "{folder}"\n' if tls else ""
    if tls:
        from folkmoot.settings.certificates import issue, make_authority

        make_authority(directory / CERTIFICATES, cluster)
        issue(directory / CERTIFICATES, "client", CLIENT)
        for member in members:
            issue(directory / CERTIFICATES, "node", str(member.node_id), hosts=[HOST, "localhost"])
    for member in members:
        path = directory / f"node-{member.node_id}.toml"
        folder = f"{CERTIFICATES}/node-{member.node_id}"
        path.write_text(
            f"# Start this server by itself:  folkmoot server --config {path.name}\n"
            f'node_id = {member.node_id}\ncluster = "{cluster}"\n'
            f'data_dir = "node-{member.node_id}"  # beside this file\n{tables}'
            + secure.replace("{folder}", folder)
        )


def read_layout(directory: Path, nodes: int | None, port: int | None) -> list[Member]:
    """Return the members of the cluster that is configured in `directory`, or an empty list.

    Raises ConfigError if that cluster does not match `nodes` and `port`.
    """
    path = directory / "node-1.toml"
    if not path.exists():
        return []
    given = config_sources.from_document(path.read_text("utf-8"), str(path))
    members: list[Member] = list(given["members"].value)
    there = parse_address(members[0].client_address)[1]
    if nodes not in (None, len(members)) or port not in (None, 0, there):
        raise ConfigError(
            f"{directory} holds a cluster of {len(members)} nodes at port {there}: omit --nodes "
            "and --port, or choose another directory"
        )
    return members
