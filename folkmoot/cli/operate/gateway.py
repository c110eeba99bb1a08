"""`folkmoot gateway`: serve the HTTP API."""

from __future__ import annotations

import gc
import warnings
from importlib.util import find_spec
from typing import TYPE_CHECKING, Any

import click

from folkmoot.cli.common.argument_types import Number
from folkmoot.cli.common.exits import ExitCode
from folkmoot.cli.common.options import CliCommand, Options

if TYPE_CHECKING:
    from folkmoot.gateway.settings import Settings

DEFAULT_PORT = 7480
DEFAULT_MAX_TTL_S = 30.0
_YOUNG_OBJECTS = 20_000
"""With the default threshold, the collector keeps scanning the objects of requests in flight."""


@click.command(cls=CliCommand)
@click.option(
    "--listen",
    default=f"127.0.0.1:{DEFAULT_PORT}",
    metavar="HOST:PORT",
    help=f"Address to serve on.  [default 127.0.0.1:{DEFAULT_PORT}]",
)
@click.option(
    "--max-ttl",
    "max_ttl_s",
    type=Number(1, 1800),
    default=DEFAULT_MAX_TTL_S,
    metavar="SECONDS",
    help=f"Longest validity of a grant without `lease`.  [default {DEFAULT_MAX_TTL_S:g}]",
)
@click.option("--https-cert", metavar="FILE", help="Serve HTTPS with this PEM certificate chain.")
@click.option("--https-key", metavar="FILE", help="The private key of --https-cert.")
@click.option("--insecure", is_flag=True, help="Listen beyond loopback without HTTPS or tokens.")
@click.option(
    "--allow-host",
    "allowed_hosts",
    multiple=True,
    metavar="NAME",
    help="Accept this Host, besides localhost and IP addresses. Repeatable.",
)
@click.option(
    "--allow-origin",
    "allowed_origins",
    multiple=True,
    metavar="ORIGIN",
    help="Accept requests from web pages of this origin. Repeatable.",
)
@click.pass_obj
def gateway(options: Options, /, **flags: Any) -> int:
    """Serve a JSON API over HTTP, for programs in any language.

    --url can also be a data directory. On a cluster with TLS, each caller sends its own bearer
    token, and the gateway needs only ca.crt.

    Grants live in the cluster, so they outlast the gateway, and any gateway can renew them.
    """
    prepare_process()

    import anyio

    from folkmoot.api.url import configured_url
    from folkmoot.cli.common.blocked_output import STDERR, written_by_thread
    from folkmoot.cli.operate.server import has_uvloop, start_logging
    from folkmoot.gateway.settings import Settings

    configured_url(options.url, "--url")
    settings = Settings(
        url=options.url, client=options.load().client, timeout_s=options.timeout, **flags
    )
    with written_by_thread(STDERR):  # a stalled log collector must not block renewals
        start_logging("warning")
        anyio.run(_serve, options, settings, backend_options={"use_uvloop": has_uvloop()})
    return ExitCode.OK


def prepare_process() -> None:
    """Check that this process can run a gateway, and set it up for one."""
    from folkmoot.core.errors import UsageError

    for package in ("fastapi", "uvicorn", "httptools"):
        if find_spec(package) is None:
            remedy = "run `pip install '.[gateway]'` in a Folkmoot checkout"
            raise UsageError(f"the gateway needs {package}: {remedy}")

    from folkmoot.system.descriptors import raise_limit

    raise_limit()
    # The gateway reports conflicting settings itself. Python would store each distinct warning.
    warnings.filterwarnings("ignore", r"\w+ .* (exists:|is already open with) ", UserWarning)


def curl_examples(address: str, *, needs_token: bool) -> list[str]:
    """Return commands to try on a new gateway."""
    curl = 'curl --oauth2-bearer "$TOKEN"' if needs_token else "curl"
    return [
        f"""{curl} -X PUT {address}/v1/maps/greetings/keys/me -d '"hello"'""",
        f"{curl} -X POST {address}/v1/counters/visits/add",
        f"{curl} -X POST {address}/v1/locks/nightly/acquire",
        f"{curl} -N {address}/v1/maps/greetings/events",
    ]


async def _serve(options: Options, settings: Settings) -> None:
    from folkmoot.cli.common.signals import TO_STOP, receiving
    from folkmoot.gateway.server import serve

    # The receiver outlives the shutdown, so further signals cannot cut it short.
    with receiving(TO_STOP) as signals:
        async with serve(settings) as running:
            gc.freeze()
            gc.set_threshold(_YOUNG_OBJECTS)
            if options.out.as_json:
                options.out.event({"event": "ready", "gateway": running.address}, ())
            else:
                access = "bearer tokens" if running.clients.needs_token else "no authentication"
                options.out.line(f"gateway at {running.address} ({access})")
            await anext(signals)
