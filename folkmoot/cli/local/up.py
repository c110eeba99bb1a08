"""`folkmoot up`: a cluster of real server processes on this host, for development.

The servers stop when the command ends, even if it is killed. Meanwhile, the command prints leader
changes, server exits and the servers' warnings.
"""

from __future__ import annotations

import contextlib
import shlex
import time
from typing import TYPE_CHECKING

import click

from folkmoot.cli.common.allowed_users import allow_user_option
from folkmoot.cli.common.argument_types import Whole
from folkmoot.cli.common.exits import CannotStart, ExitCode
from folkmoot.cli.common.invocation import typed
from folkmoot.cli.common.machines import load_machines, machine_option
from folkmoot.cli.common.options import CliCommand, Options
from folkmoot.cli.operate.gateway import (
    DEFAULT_MAX_TTL_S,
    DEFAULT_PORT,
    curl_examples,
    prepare_process,
)
from folkmoot.runtime.data_layout import is_data_directory
from folkmoot.runtime.system import shell

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Sequence

    from folkmoot.cli.common.output import Output
    from folkmoot.cli.local.processes import LocalCluster
    from folkmoot.server.reports.members import ClusterView

TRY = (
    "folkmoot set greetings me hello",
    "folkmoot watch greetings --initial",
    "folkmoot counter visits add",
    "folkmoot lock nightly -- sleep 30",
    "folkmoot inspect nightly",
    "folkmoot status --watch",
)
"""Example commands to print once the cluster is ready."""
READY_TIMEOUT_S = 30.0
WATCH_INTERVAL_S = 0.3


@click.command(cls=CliCommand)
@click.option("--nodes", type=Whole(1, 9), metavar="N", help="Number of servers.  [default 3]")
@click.option(
    "--port",
    type=Whole(0, 65_000),
    metavar="PORT",
    help="Client port of the first server; 0 picks free ports.  [default 7400]",
)
@click.option(
    "--data",
    type=click.Path(file_okay=False),
    metavar="DIR",
    help="Keep the cluster in this directory across restarts.  [default: a temporary directory]",
)
@machine_option
@click.option("--add", is_flag=True, help="Add a server to the running cluster at --url.")
@click.option("--tls", is_flag=True, help="Enable TLS and create the certificates.")
@allow_user_option
@click.option("--gateway", is_flag=True, help="Also serve the HTTP API, on --port plus 80.")
@click.option("--verbose", is_flag=True, help="Show the full server logs.")
@click.pass_obj
def up(
    options: Options,
    nodes: int | None,
    port: int | None,
    data: str | None,
    machines: tuple[str, ...],
    add: bool,
    tls: bool,
    allowed_users: tuple[str, ...],
    gateway: bool,
    verbose: bool,
) -> int:
    """Run a local development cluster until Ctrl-C.

    Each node is a separate server process. To test failover, kill one (`kill -9 PID`) and
    restart it from its configuration file.

    Without --data, every start creates a new, empty cluster, and running applications must be
    restarted. With --data, the cluster keeps its data and applications reconnect.

    Run with --add in another terminal to add a server, which leaves the cluster on Ctrl-C.

    Peer ports are 10 higher than client ports. The servers have 30 seconds to start, which
    --timeout can extend.
    """
    from folkmoot.cli.common import running
    from folkmoot.cli.local.processes import local_cluster

    load_machines(options, machines)  # report a wrong name once, instead of from each server
    if gateway:
        if add:
            raise click.UsageError("--add cannot be used with --gateway: run `folkmoot gateway`")
        prepare_process()
    if add:
        if nodes or port or data or tls:
            raise click.UsageError("--add cannot be used with --nodes, --port, --data or --tls")
        ready_s = options.at_least(READY_TIMEOUT_S)
        code = running.run(
            lambda signals: add_server(options, machines, allowed_users), is_stream=True
        )
        return ExitCode.OK if code > 128 else code
    with local_cluster(nodes=nodes, port=port, data=data, machines=machines, tls=tls) as cluster:
        cluster.add_pages()
        cluster.allow_users(allowed_users)
        teller = Teller(options.out, cluster, verbose=verbose)
        http = local_gateway(options, cluster, port) if gateway else contextlib.nullcontext("")
        ready_s = options.at_least(READY_TIMEOUT_S)
        code = running.run(lambda signals: serve(cluster, teller, http, ready_s), is_stream=True)
    if code > 128:  # stopped by a signal, which is how this command is meant to end
        return ExitCode.OK
    if data is None:
        options.notice("their temporary data and settings were removed; --data keeps them")
    return code


@contextlib.asynccontextmanager
async def local_gateway(
    options: Options, cluster: LocalCluster, port: int | None
) -> AsyncIterator[str]:
    """Run a gateway in this process, and yield its address."""
    from folkmoot.cli.common.connect import telling_warnings
    from folkmoot.core.config import ClientConfig, TlsConfig
    from folkmoot.gateway import server, settings

    chosen = settings.Settings(
        url=cluster.url,
        listen=f"127.0.0.1:{DEFAULT_PORT if port is None else port and port + 80}",
        max_ttl_s=DEFAULT_MAX_TTL_S,
        client=ClientConfig(tls=TlsConfig(directory=str(cluster.certificate or ""))),
        timeout_s=options.timeout,
        allowed_users=tuple(cluster.servers[0].allowed_users),
    )
    with telling_warnings(options):
        async with server.serve(chosen) as gateway:
            yield gateway.address


async def serve(
    cluster: LocalCluster,
    teller: Teller,
    gateway: contextlib.AbstractAsyncContextManager[str],
    ready_s: float,
) -> int:
    """Start the servers, and print events until all have exited. Always stops them at the end."""
    try:
        cluster.start()
        leader = await cluster.wait_ready(ready_s)
        async with gateway as address:
            teller.ready(leader, address)
            await teller.follow()
        teller.say("all servers have exited")
    finally:
        with contextlib.suppress(BrokenPipeError):  # a closed pipe may be why the command is ending
            teller.say("stopping")
        await cluster.stop()
    return ExitCode.UNAVAILABLE


async def add_server(
    options: Options, machines: Sequence[str], allowed_users: Sequence[str] = ()
) -> int:
    """Add a server to the running cluster at --url, and remove it again on cancellation."""
    import anyio

    from folkmoot.cli.local.processes import newcomer
    from folkmoot.cli.operate.member import joined, leave
    from folkmoot.client.url import addresses_of, shared_path

    if root := shared_path(options.url):
        raise click.UsageError(
            f"--add needs a folkmoot:// URL: first run `folkmoot server --data-dir {root}`"
        )
    tls, has_left = options.load().client.tls.directory, False
    named = "".join(f" --machine {one}" for one in machines)
    with newcomer(addresses_of(options.url), machines, tls, lambda: has_left) as server:
        server.allowed_users = allowed_users
        server.start()
        address = server.member.client_address

        def check_running() -> None:
            if not server.running:
                raise CannotStart(server.describe_exit())

        try:
            node_id = await joined(options, server.member.peer_address, check_running)
            options.out.line(f"node {node_id} at {address} is a member; press Ctrl-C to remove it")
            while server.running:  # noqa: ASYNC110 - a process, which tells nobody
                await anyio.sleep(WATCH_INTERVAL_S)
            options.out.line(server.describe_exit())
        finally:
            try:
                with anyio.move_on_after(READY_TIMEOUT_S, shield=True):
                    await leave(options, server.member.peer_address)
                    has_left = True
            finally:
                if not has_left and is_data_directory(server.config_path.parent / "data"):
                    options.notice(
                        "the server could not leave, and the cluster may need its vote: restart "
                        f"it with `folkmoot server --config {server.config_path}{named}`, then "
                        "remove it"
                    )
    return ExitCode.UNAVAILABLE


class Teller:
    """Prints the events of a local cluster as they occur."""

    def __init__(self, out: Output, cluster: LocalCluster, *, verbose: bool) -> None:
        self.out = out
        self.cluster = cluster
        self.verbose = verbose
        self._leader: tuple[int, int] | None = None
        self._gone: set[int] = set()
        """The node IDs of the child processes whose exit has been reported."""
        self._down: set[int] = set()
        """The IDs of the members that did not respond to the latest status request."""

    def say(self, text: str, *, style: str = "", **data: object) -> None:
        """Print one event with a timestamp. `data` holds extra fields for JSON output."""
        at = time.strftime("%H:%M:%S")
        if self.out.as_json:
            self.out.event({"time": at, "event": text, **data}, ())
        elif self.out.use_colour:
            self.out.line(f"{click.style(at, dim=True)}  {click.style(text, fg=style or None)}")
        else:
            self.out.line(f"{at}  {text}")

    def ready(self, leader: int, gateway: str = "") -> None:
        """Print the cluster's addresses and some commands to try."""
        cluster = self.cluster
        leading = next((one for one in cluster.servers if one.member_id == leader), None)
        # Prefer a follower's web console, because the user is invited to kill the leader.
        page = cluster.page((leading.node_id if leading else 0) % len(cluster.servers) + 1)
        if self.out.as_json:
            pids = {str(server.member_id): server.pid for server in cluster.servers}
            self.say(
                "ready",
                url=cluster.url,
                directory=str(cluster.directory),
                pids=pids,
                page=page,
                gateway=gateway or None,
            )
            return
        count = len(cluster.servers)
        servers = "1 server is" if count == 1 else f"{count} servers are"
        lines = [f"{servers} up, in {cluster.directory}", ""]
        lines += [
            f"  node {one.member_id}  pid {one.pid:<7} clients at {one.member.client_address}"
            for one in cluster.servers
        ]
        lines += ["", f"Web console:  {_bold(page, self.out.use_colour)}"]
        exports = [shell.export_command("FOLKMOOT_URL", cluster.url)]
        if cluster.certificate is not None:
            lines.append(f"It asks for a token: {typed('folkmoot token issue me --full-access')}")
            exports.append(shell.export_command("FOLKMOOT_TLS_DIRECTORY", str(cluster.certificate)))
        here = "" if typed(TRY[0]) == TRY[0] else " in this directory"
        lines += [
            "",
            f"In another terminal{here}, set the cluster URL:",
            "",
            *(f"  {_bold(one, self.out.use_colour)}" for one in exports),
            "",
        ]
        lines += ["folkmoot.open() reads the same variable. Then try:", ""]
        lines += [f"  {typed(command)}" for command in TRY]
        if count > 2 and leading is not None:
            lines += [f"  {shell.kill_command(leading.pid)}   # the leader; another takes over"]
        if gateway:
            needs_token = cluster.certificate is not None
            lines += ["", f"Or over HTTP{', with a token in $TOKEN' if needs_token else ''}:", ""]
            lines += [f"  {one}" for one in curl_examples(gateway, needs_token=needs_token)]
        removed = " and removes their data" if "folkmoot-" in cluster.directory.name else ""
        for line in [*lines, "", f"Ctrl-C stops all of them{removed}.", ""]:
            self.out.line(line)

    async def follow(self) -> None:
        """Print server logs, exits and leader changes until no server is running."""
        import anyio

        from folkmoot.cli.common.members import look
        from folkmoot.core.errors import Unavailable

        is_any_left = True
        while is_any_left:
            self._print_logs()
            self._print_exits()
            is_any_left = any(server.running for server in self.cluster.servers)
            with contextlib.suppress(Unavailable):
                self._print_changes(await look(self.cluster.addresses, timeout_s=1.0))
                is_any_left = True  # a server responded, perhaps one that the user restarted
            await anyio.sleep(WATCH_INTERVAL_S)
        self._print_exits()

    def _print_logs(self) -> None:
        for server in self.cluster.servers:
            for line in server.new_lines():
                words = line.split(maxsplit=3)  # date, time, level, text
                level, text = (words[2], words[3]) if len(words) == 4 else ("ERROR", line)
                serious = level in ("WARNING", "ERROR", "CRITICAL")
                if self.verbose or serious:
                    self.say(f"node {server.member_id}: {text}", style="yellow" if serious else "")

    def _print_exits(self) -> None:
        for server in self.cluster.servers:
            if not server.running and server.node_id not in self._gone:
                self._gone.add(server.node_id)
                self.say(server.describe_exit(), style="red", node_id=server.node_id)
                again = typed(f"folkmoot {shlex.join(server.arguments)}")
                self.say(f"start it again:  {again}", node_id=server.node_id)

    def _print_changes(self, view: ClusterView) -> None:
        for member in view.members:
            if member.status is None:
                self._down.add(member.node_id)
            elif member.node_id in self._down:
                self._down.discard(member.node_id)
                self.say(f"node {member.node_id} is back", style="green", node_id=member.node_id)
        now = (view.leader.node_id, int(view.best["term"])) if view.leader else None
        if now != self._leader:
            self._leader = now
            if now is None:
                self.say("no leader: writes wait until one is elected", style="yellow")
            else:
                self.say(f"node {now[0]} leads in term {now[1]}", style="green", leader=now[0])


def _bold(text: str, on: bool) -> str:
    return click.style(text, bold=True) if on else text
