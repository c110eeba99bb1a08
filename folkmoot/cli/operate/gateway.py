"""`folkmoot gateway`: serve the HTTP API."""

from __future__ import annotations

import gc
import warnings
from importlib.util import find_spec
from typing import TYPE_CHECKING, Any

import click

from folkmoot.cli.common.allowed_users import allow_user_option
from folkmoot.cli.common.argument_types import Number
from folkmoot.cli.common.exits import ExitCode
from folkmoot.cli.common.options import CliCommand, Options

if TYPE_CHECKING:
    from folkmoot.gateway.settings import Settings

DEFAULT_PORT = 7480
DEFAULT_MAX_TTL_S = 30.0
_YOUNG_OBJECTS = 20_000
"""The garbage collector's threshold for the youngest generation. With the default, the collector
keeps scanning the objects of requests in flight.
"""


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
@click.option("--insecure", is_flag=True, help="Admit anyone, also without HTTPS or tokens.")
@allow_user_option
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

    If a renewed certificate or ca.crt is unusable, the previous one stays in use, and /metrics
    reports that. While no token is in use, /readyz tries a TLS handshake with the servers, at most
    every 2 s, which does not detect a lost quorum. /healthz still answers at the connection limit.

    \b
    Limits. One token can use a quarter of those marked *.
      Connections (HTTP/1.1), with handshakes      8,192
      Streams*, waiters*                           4,096, 2,048
      Tokens in use, and being verified            256, 32
      Headers, one body, all pending bodies*       32 KiB, 1 MiB, 32 MiB
      Nesting, keys per page                       64, 1,000
      Operations of a transaction, with `fence`    100
      `wait`                                       300 s
      Time to send a request or to resume reading  15 s, including a handshake

    The recent events of all stream URLs share 32 MiB. Each URL gets from 16 KiB to 1 MiB of that,
    plus 16 KiB and one event. Events that connected readers have yet to read can take 64 MiB more.
    A slow reader's unsent data is limited to 64 KiB plus two events or pages.

    Requests: an operation without a body ignores {} and null. Unknown options are errors. Reads
    other than streams also accept HEAD. HTTP clients remove the path segments `.` and `..`, so
    write those as `,.` and `,..`. Write the empty key as `,` and a literal comma as %2C. If a
    request's settings conflict with a resource's, the response has the actual `settings`, and the
    gateway logs the first conflict.

    Numbers: without numbers=plain, integers beyond 2^53 are tagged, including counters. So are the
    floats -0.0 and those with magnitudes from 2^53 up to 1e21. JavaScript still writes 2.0 back as
    the integer 2.

    Streams: apart from a topic's retained messages and a map's history, a gateway replays events
    only if it was following the same URL for the same token. It keeps following for 30 s after the
    last reader leaves. Idle streams get a comment every 15 s, or more often with the header
    `Prefer: heartbeat=SECONDS`. An EventSource stops permanently at
    any status but 200, so a request with `Accept: text/event-stream` gets a temporary error (429,
    or 5xx other than 501) as a stream of one `problem` event.

    Outages: a gateway that has lost its connection to the cluster holds requests for --timeout, to
    outlast an election. With the header `Prefer: fail-fast`, which the Go and TypeScript libraries
    send, it returns `503 timeout` after 0.5 s instead. While a request without `lease` waits for a
    grant, the gateway renews that grant's lease, by at least 1 s at a time.

    On SIGTERM, the gateway ends waits and streams with `503 draining`, and gives other requests a
    few seconds.
    """
    prepare_process()

    import anyio

    from folkmoot.cli.common.blocked_output import STDERR, written_by_thread
    from folkmoot.cli.operate.server import has_uvloop, start_logging
    from folkmoot.client.url import configured_url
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

    from folkmoot.runtime.system.descriptors import raise_limit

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
