"""Arguments and options that the data commands share."""

from __future__ import annotations

import sys
from collections.abc import Awaitable, Callable
from contextlib import suppress
from datetime import datetime
from typing import TYPE_CHECKING

import click

from folkmoot.cli.common.argument_types import NAME, SECONDS, Whole, bytes_of
from folkmoot.cli.common.exits import ExitCode
from folkmoot.cli.common.options import VERBATIM, Options

if TYPE_CHECKING:
    from folkmoot.api.cluster import Cluster
    from folkmoot.cli.contents.adapter_base import Adapter

KINDS = (
    *("map", "sorted_map", "counter_map", "multi_map", "set", "list", "tree"),
    *("value", "counter", "id_generator"),
)
"""The keys of `ADAPTERS`, repeated so that --help imports no primitive."""
VALUE_MIB_MAX = 64
"""Four times the highest `value_bytes_max`, because JSON is longer than the stored value."""


def _unix_time(
    context: click.Context, parameter: click.Parameter, text: str | None
) -> float | None:
    if text is None:
        return None
    from folkmoot.primitives.base.options import EXPIRES_AT_MIN_S

    with suppress(ValueError, OverflowError):
        try:
            unix_s = float(text)
        except ValueError:
            unix_s = datetime.fromisoformat(text).timestamp()
        if unix_s >= EXPIRES_AT_MIN_S:
            return unix_s
    raise click.BadParameter(
        f"{text!r} is not a time after 2001: write Unix seconds or a time such as "
        "2030-01-31T12:00Z, or use --ttl for a duration."
    )


name_argument = click.argument("map_name", metavar="NAME", type=NAME)
type_option = click.option(
    "--type",
    "type_",
    type=click.Choice(["text", "int", "json", "bytes"]),
    help="Value type.  [default: the type of existing values, or text]",
)
codec_option = click.option(
    "--codec",
    type=click.Choice(["msgpack", "json", "bytes"]),
    help="The application's `codec=`.  [default: the recorded codec]",
)
kind_option = click.option(
    "--kind",
    type=click.Choice(KINDS),
    metavar="KIND",
    help=f"Resource type, if NAME does not exist yet: {', '.join(KINDS)}.",
)
prefix_option = click.option(
    "--prefix", default="", type=NAME, metavar="TEXT", help="Only keys with this prefix."
)
if_version_option = click.option(
    "--if-version",
    type=Whole(min=0),
    metavar="N",
    help="Write only if the entry has this version; 0 means it must not exist.",
)
if_value_option = click.option(
    "--if-value", metavar="VALUE", help="Delete only if the entry has this value."
)
wait_option = click.option(
    "--wait", type=SECONDS, metavar="SECONDS", help="Wait this long for the entry to exist."
)
equals_option = click.option("--equals", metavar="VALUE", help="With --wait: wait for this value.")
ttl_option = click.option(
    "--ttl", type=SECONDS, metavar="SECONDS", help="Expire the entry after this many seconds."
)
expires_option = click.option(
    "--expires-at",
    callback=_unix_time,
    metavar="TIME",
    help="Expire the entry at this Unix or ISO 8601 time, which is local unless it has a zone.",
)


def value_of(word: str) -> bytes:
    """Return VALUE, or standard input for a "-" that does not follow `--`."""
    is_verbatim = click.get_current_context().meta.get(VERBATIM)
    if word != "-" or is_verbatim:
        return bytes_of(word)
    from folkmoot.core.errors import TooLarge
    from folkmoot.runtime.system.disk import read_at_most

    if (data := read_at_most(sys.stdin.buffer, VALUE_MIB_MAX << 20)) is None:
        raise TooLarge(
            f"standard input is over {VALUE_MIB_MAX} MiB, which no cluster accepts as one value: "
            "split it, or load a file of keys and values with `folkmoot import`"
        )
    return data


def with_adapter(
    options: Options,
    name: str,
    kind: str | None,
    use: Callable[[Adapter], Awaitable[None]],
    *,
    default: str | None = "map",
    is_stream: bool = False,
) -> int:
    """Run `use` with the adapter for a resource, and return the exit code."""
    from folkmoot.cli.common.connect import with_cluster
    from folkmoot.cli.contents.adapters import open_adapter

    async def main(cluster: Cluster) -> int:
        await use(await open_adapter(cluster, name, kind, options.timeout, default))
        return ExitCode.OK

    return with_cluster(options, main, is_stream=is_stream)
