"""`watch`: stream the changes of a data primitive."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

import click

from folkmoot.cli.common.argument_types import Whole
from folkmoot.cli.common.data_options import (
    codec_option,
    kind_option,
    name_argument,
    prefix_option,
    with_adapter,
)
from folkmoot.cli.common.options import DataCommand, Options
from folkmoot.cli.common.value_forms import raw_option, reader, tagged_option
from folkmoot.cli.contents.resources import tell_if_absent, tell_if_guessed

if TYPE_CHECKING:
    from folkmoot.cli.common.values import Codec
    from folkmoot.cli.contents.adapter_base import Adapter, Event

_Read = Callable[[bytes | None], object]


@click.command(cls=DataCommand)
@prefix_option
@click.option("--initial", is_flag=True, help="Print the current contents first.")
@click.option(
    "--since", type=Whole(min=0), metavar="REVISION", help="Replay a map's history after this."
)
@click.option("--count", type=Whole(min=1), metavar="N", help="Exit after this many events.")
@raw_option
@codec_option
@tagged_option
@kind_option
@name_argument
@click.pass_obj
def watch(
    options: Options,
    prefix: str,
    initial: bool,
    since: int | None,
    count: int | None,
    raw: bool,
    codec: Codec | None,
    kind: str | None,
    map_name: str,
) -> int:
    """Stream every change to a data primitive until Ctrl-C.

    \b
    Piped output:
      revision  set or inserted      key  value
      revision  removed or expired   key  previous value
      revision  resync               followed by a "state" line for each key

    All keys of one write share a revision, so --count can stop within one, and --since then skips
    its other keys. To see every change, read from one running command instead of a loop.

    A resource that does not exist is watched as a map unless you pass --kind. While it is watched,
    no client can use that name for another type.

    With --tagged and --json, `old` is omitted if there was no previous value.
    """
    from folkmoot.cli.common.slow_reader import make_room
    from folkmoot.cli.common.values import SAMPLES, TypedValues
    from folkmoot.primitives.watching.watch import Resync

    if initial and since is not None:
        raise click.UsageError("pass --initial or --since, not both")

    async def use(target: Adapter) -> None:
        values = TypedValues("", "bytes") if raw else await target.values(codec)
        if kind is None:
            await tell_if_guessed(target.cluster, options, map_name)
        elif not values.known:
            await tell_if_absent(target.cluster, options, target.type_name, map_name)
        printed = 0
        changes = (
            target.watch(prefix, initial) if since is None else target.watch_since(prefix, since)
        )
        async with changes:
            async for change in changes:
                events = target.events(change)
                if not (raw or values.known):  # the first write records the codec
                    seen = [one.value or one.old or b"" for one in events[:SAMPLES]]
                    values = await target.values(codec, seen)
                read = reader(options, values)
                if isinstance(change, Resync):
                    _show_state(options, target, change.revision, events, read)
                else:
                    _show_events(options, change.revision, events, read)
                printed += 1
                if printed == count:
                    break
                await make_room(options.out.file)

    return with_adapter(options, map_name, kind, use, is_stream=True)


def _show_events(options: Options, revision: int, events: list[Event], read: _Read) -> None:
    for name, key, value, old in events:
        shown = {} if value is None else {"value": read(value)}
        data = {"revision": revision, "event": name, "key": key, **shown, "old": read(old)}
        field = data.get("value", data["old"])
        if old is None and options.tagged:
            del data["old"]  # null would look like a stored null value
        options.out.event(data, (revision, name, key, field))


def _show_state(
    options: Options, target: Adapter, revision: int, events: list[Event], read: _Read
) -> None:
    out = options.out
    if out.as_json:
        items = target.collect((one.key, read(one.value)) for one in events)
        out.event({"revision": revision, "event": "resync", "items": items}, ())
    else:
        out.event({}, (revision, "resync", len(events)))
        _show_events(options, revision, events, read)
