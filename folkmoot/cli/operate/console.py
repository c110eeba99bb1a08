"""`folkmoot console`: serve the web console of a shared directory."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

import click

from folkmoot.cli.common.argument_types import Whole
from folkmoot.cli.common.exits import ExitCode
from folkmoot.cli.common.options import CliCommand, Options
from folkmoot.core.protocol.address import cause_of

if TYPE_CHECKING:
    from anyio.abc import ByteStream

    from folkmoot.cli.common.running import Signals


@click.command(cls=CliCommand, url_help="The directory, as shared://DIR.  [default: FOLKMOOT_URL]")
@click.option(
    "--port",
    type=Whole(min=0, max=65535),
    default=0,
    metavar="PORT",
    help="Loopback port to serve on.  [default any free port]",
)
@click.pass_obj
def console(options: Options, port: int) -> int:
    """Serve the web console for a shared:// directory, until Ctrl-C.

    \b
    folkmoot console --url shared://./data

    Prints an address to open in a browser. It contains a secret, which is new on each run. Any
    local user who learns it can read and change all data.

    The rest also applies to the console on a server's admin port.

    "Writes" counts the last five minutes, and a server's share resets when it restarts. "Write
    latency" is the time from arrival to application on the busiest server, rounded up by at most
    26%. A member is shown as down if the console's server cannot reach its client port. For a
    custom state machine, the console shows the integers that `describe` returns.

    The search for resources matches any part of the first 5,000 names in any case, and the exact
    start of the others. A key prefix must match exactly.
    Actions on resources and sessions need a leader, and fail on a drained server. The console uses
    up to 51 reads a second of the viewer's rate quota.

    Opening an entry needs a leader. Saving preserves a key's TTL and owner. If the entry has
    changed in the meantime, the editor keeps your text and shows the new value. A multimap's pairs
    can be deleted. Topics, groups, registries and lists are read-only. Values over 2 KiB have no
    preview, and those over 64 KiB can be deleted but not edited.

    The editor uses the resource's recorded codec, and asks you to choose one if there is none.
    With the bytes codec or a custom one, a string stands for its UTF-8 bytes.
    """
    from folkmoot.cli.common import running
    from folkmoot.client.url import shared_path

    root = shared_path(options.url)
    if root is None:
        raise click.UsageError(
            f"{options.url} is not a shared directory: pass --url shared://DIR. The servers of a "
            "cluster serve the console themselves, with --set admin.listen=127.0.0.1:7420"
        )
    return running.run(lambda signals: _serve(options, root, port, signals))


async def _serve(options: Options, root: str, port: int, signals: Signals) -> int:
    import anyio

    from folkmoot.cli.common.members import check_cluster_name, survey
    from folkmoot.cli.common.shared_directory import connect_to_console, keep_serving
    from folkmoot.core.errors import ConfigError, ConnectionLost
    from folkmoot.server.admin.http import HttpServer
    from folkmoot.server.admin.relay import Relay

    starting = anyio.Lock()

    async def connect() -> ByteStream:
        with suppress(ConnectionLost):
            return await connect_to_console(root)
        async with starting:
            await keep_serving(root)
        return await connect_to_console(root)

    async def check_change() -> None:
        if options.load().client.cluster:
            async with starting:  # a survey starts the server if none is running
                check_cluster_name(options, await survey(options, options.timeout))

    await keep_serving(root)
    await (await connect()).aclose()  # fail now if the server has no console
    relay = Relay(connect, check_change)
    async with anyio.create_task_group() as tasks:
        try:
            url = await tasks.start(HttpServer(relay, f"127.0.0.1:{port}", None).run) + relay.path
        except ConfigError as error:
            raise ConfigError(
                f"cannot listen on 127.0.0.1:{port}: {cause_of(error)}; set another --port"
            ) from None
        signals.deliver = lambda number: tasks.cancel_scope.cancel()
        if options.out.is_terminal:
            options.out.line(f"Console for {root}:\n\n    {url}\n")
            options.out.line("Keep the address private. Press Ctrl-C to stop.")
        else:
            options.out.event({"event": "ready", "console": url}, [url])
    return ExitCode.OK
