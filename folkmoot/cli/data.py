"""`get`, `set`, `del`, `keys`, `items`, `watch` and `counter`: maps and counters from a shell.

What is typed becomes a value like those that are there (`values.py`); --type says otherwise, and
with --raw the bytes are stored as they are, as a map with `codec="bytes"` stores them.
"""

from __future__ import annotations

import sys
from collections.abc import AsyncIterator, Callable
from typing import TYPE_CHECKING, Any

import click

from folkmoot.cli.argument_types import KEY, NAME, SECONDS, Whole, bytes_of
from folkmoot.cli.exits import Absent, ExitCode
from folkmoot.cli.options import VERBATIM, DataCommand, Options
from folkmoot.cli.resources import look_up, tell_if_absent

if TYPE_CHECKING:
    from folkmoot.cli.values import Type, TypedValues
    from folkmoot.cluster import Cluster
    from folkmoot.primitives.map import Map, MapChange

_map = click.argument("map_name", metavar="MAP", type=NAME)
_key = click.argument("key", type=NAME)
_raw = click.option("--raw", is_flag=True, help="Use the stored bytes, without a codec.")
type_option = click.option(
    "--type",
    "type_",
    type=click.Choice(["text", "int", "json", "bytes"]),
    help="Value type.  [default: the type of existing values, or text]",
)
_prefix = click.option(
    "--prefix", default="", type=NAME, metavar="TEXT", help="Only keys with this prefix."
)


async def _values_of(values: Map[bytes], options: Options) -> TypedValues:
    """Look at some of a map's values, to learn how they are written."""
    from folkmoot.cli.values import SAMPLES, TypedValues

    found = await values.snapshot(limit=SAMPLES, timeout=options.timeout)
    return TypedValues.like(f"map {values.name!r}", found.items.values())


@click.command(cls=DataCommand)
@_raw
@_map
@click.argument("key", type=KEY)
@click.pass_obj
def get(options: Options, raw: bool, map_name: str, key: str) -> int:
    """Print the value of KEY. Exits with 1 if the key does not exist.

    Strings are printed unchanged, and other values as JSON. With --json, the fields are key,
    value, version and ttl.
    """
    from folkmoot.cli.connect import with_cluster

    async def use(cluster: Cluster) -> int:
        stored = cluster.map(map_name, codec="bytes")
        entry = await stored.entry(key, timeout=options.timeout)
        if entry is None:
            raise await _absent(cluster, options, map_name, key)
        if raw and not options.json:
            sys.stdout.buffer.write(entry.value)
            return ExitCode.OK
        value = entry.value if raw else (await _values_of(stored, options)).read(entry.value)
        data = {"key": key, "value": value, "version": entry.version, "ttl": entry.ttl}
        options.out.show(data) if options.json else options.out.value(value)
        return ExitCode.OK

    return with_cluster(options, use)


async def _absent(cluster: Cluster, options: Options, map_name: str, key: str) -> Absent:
    """Return the error for a key that is not there; the map's name may be the one mistyped."""
    is_there = await look_up(cluster, map_name, options.timeout) is not None
    more = "" if is_there else ": there is no such map"
    return Absent(f"{key!r} is not in map {map_name!r}{more}")


@click.command("set", cls=DataCommand)
@type_option
@_raw
@click.option(
    "--ttl",
    type=SECONDS,
    metavar="SECONDS",
    help="Expire the key after this many seconds.",
)
@click.option(
    "--if-version",
    type=Whole(min=0),
    metavar="N",
    help="Set only if the key has this version; 0 means it must not exist.",
)
@_map
@_key
@click.argument("value")
@click.pass_obj
def set_(
    options: Options,
    type_: Type | None,
    raw: bool,
    ttl: float | None,
    if_version: int | None,
    map_name: str,
    key: str,
    value: str,
) -> int:
    """Set KEY to VALUE and print the revision. A VALUE of "-" reads standard input.

    VALUE gets the type of the key's current value or, for a new key, of the map's other values.
    In an empty map it is a string. Write objects as JSON. A value of a different type is
    rejected unless you pass --type.

    \b
    folkmoot set greetings me hello
    folkmoot set stock apples 3 --type int
    folkmoot set users ada '{"name": "Ada", "age": 36}' --type json

    Exits with 1 if --if-version does not match.
    """
    from folkmoot.cli.connect import with_cluster

    typed = value_of(value)

    async def use(cluster: Cluster) -> int:
        target: Map[Any] = cluster.map(map_name, codec="bytes")
        content: object = typed
        doubt = ""
        if not raw:
            present = await target.get(key, timeout=options.timeout)
            values = (await _values_of(target, options)).instead_of(key, present)
            content = values.parse(typed, type_)
            doubt = "" if type_ else values.doubt(typed, content)
            target = cluster.map(map_name, codec=values.codec)
        revision = await target.set(
            key, content, ttl=ttl, if_version=if_version, timeout=options.timeout
        )
        options.applied = "yes"
        if doubt:
            options.notice(f"{key!r} is {doubt}")
        options.out.revision({"key": key, "revision": revision})
        return ExitCode.OK

    return with_cluster(options, use)


def value_of(word: str) -> bytes:
    """What is meant by VALUE: itself, or with a "-" not behind `--` what is on standard input."""
    is_verbatim = click.get_current_context().meta.get(VERBATIM)
    return sys.stdin.buffer.read() if word == "-" and not is_verbatim else bytes_of(word)


@click.command("del", cls=DataCommand)
@click.option(
    "--if-version", type=Whole(min=1), metavar="N", help="Delete only if the key has this version."
)
@_map
@_key
@click.pass_obj
def delete(options: Options, if_version: int | None, map_name: str, key: str) -> int:
    """Delete KEY and print the revision. Exits with 1 if the key does not exist."""
    from folkmoot.cli.connect import with_cluster

    async def use(cluster: Cluster) -> int:
        revision = await cluster.map(map_name).delete(
            key, if_version=if_version, timeout=options.timeout
        )
        if revision is None:
            raise await _absent(cluster, options, map_name, key)
        options.applied = "yes"
        options.out.revision({"key": key, "revision": revision})
        return ExitCode.OK

    return with_cluster(options, use)


@click.command(cls=DataCommand)
@_prefix
@_map
@click.pass_obj
def keys(options: Options, prefix: str, map_name: str) -> int:
    """List the keys of a map in order, as of a single revision."""
    from folkmoot.cli.connect import with_cluster

    async def use(cluster: Cluster) -> int:
        found = await cluster.map(map_name, codec="bytes").keys(
            prefix=prefix, timeout=options.timeout
        )
        if not found:
            await tell_if_absent(cluster, options, "map", map_name)
        if options.json:
            options.out.show(found)
        for key in () if options.json else found:
            options.out.event({}, (key,))
        return ExitCode.OK

    return with_cluster(options, use)


@click.command(cls=DataCommand)
@_prefix
@_raw
@_map
@click.pass_obj
def items(options: Options, prefix: str, raw: bool, map_name: str) -> int:
    """List the keys and values of a map in key order, one pair per line.

    The map is read in pages, so concurrent changes may or may not appear.
    """
    from folkmoot.cli.connect import with_cluster
    from folkmoot.cli.values import SAMPLES, TypedValues

    async def use(cluster: Cluster) -> int:
        values: TypedValues | None = None
        async for page in _pages(cluster, map_name, prefix, options.timeout):
            if values is None:
                values = TypedValues.like(f"map {map_name!r}", list(page.values())[:SAMPLES])
            for key, data in page.items():
                value = data if raw else values.read(data)
                options.out.event({"key": key, "value": value}, (key, value))
        if values is None:
            await tell_if_absent(cluster, options, "map", map_name)
        return ExitCode.OK

    return with_cluster(options, use, is_stream=True)


async def _pages(
    cluster: Cluster, map_name: str, prefix: str, timeout_s: float
) -> AsyncIterator[dict[str, bytes]]:
    """Read a map's keys and values in pages of bounded size, none of them empty."""
    from folkmoot.primitives.map_machine import PAGE_KEYS_MAX, MapMachine

    resource = cluster.client.resource(map_name, "map")
    start, more = "", True
    while more:
        page = (prefix, start, None, PAGE_KEYS_MAX, True)
        (keys, values, more), _ = await resource.query(MapMachine.page, *page, timeout=timeout_s)
        if keys:
            yield dict(zip(keys, values or (), strict=True))
            start = keys[-1] + "\0"  # the next one that there can be


@click.command(cls=DataCommand)
@_prefix
@click.option("--initial", is_flag=True, help="Print the current contents first.")
@click.option("--count", type=Whole(min=1), metavar="N", help="Exit after this many events.")
@_raw
@_map
@click.pass_obj
def watch(
    options: Options, prefix: str, initial: bool, count: int | None, raw: bool, map_name: str
) -> int:
    """Stream every change to a map until Ctrl-C.

    \b
    Piped output:
      revision  set                  key  value
      revision  removed or expired   key  previous value
      revision  resync               followed by a "state" line for each key
    """
    from folkmoot.cli.connect import with_cluster

    async def use(cluster: Cluster) -> int:
        stored, told = cluster.map(map_name, codec="bytes"), 0
        values = await _values_of(stored, options)
        if not values.known:
            await tell_if_absent(cluster, options, "map", map_name)
        async with stored.watch(prefix=prefix or None, initial=initial) as changes:
            async for change in changes:
                tell_change(options, change, (lambda data: data) if raw else values.read)
                told += 1
                if told == count:
                    break
        return ExitCode.OK

    return with_cluster(options, use, is_stream=True)


def tell_change(
    options: Options, change: MapChange[bytes], read: Callable[[bytes | None], object]
) -> None:
    """Print one change of a map."""
    from folkmoot.primitives.map import Changed, Deleted

    out, revision = options.out, change.revision
    if isinstance(change, Changed):
        value, old = read(change.value), read(change.old)
        data = {"revision": revision, "event": "set", "key": change.key, "value": value}
        out.event({**data, "old": old}, (revision, "set", change.key, value))
    elif isinstance(change, Deleted):
        old = read(change.old)
        data = {"revision": revision, "event": change.reason, "key": change.key, "old": old}
        out.event(data, (revision, change.reason, change.key, old))
    elif options.json:
        items = {key: read(value) for key, value in change.snapshot.items()}
        out.event({"revision": revision, "event": "resync", "items": items}, ())
    else:
        out.event({}, (revision, "resync", len(change.snapshot)))
        for key, value in change.snapshot.items():
            out.event({}, (revision, "state", key, read(value)))


@click.command(cls=DataCommand)
@click.argument("name", type=NAME)
@click.argument("action", type=click.Choice(["get", "add", "set"]), default="get")
@click.argument("number", metavar="[N]", type=Whole(), required=False)
@click.pass_obj
def counter(options: Options, name: str, action: str, number: int | None) -> int:
    """Print the counter NAME, add N to it, or set it to N.

    For `add`, N defaults to 1 and may be negative.
    """
    from folkmoot.cli.connect import with_cluster

    if action == "get" and number is not None:
        raise click.UsageError("get takes no number")
    if action == "set" and number is None:
        raise click.UsageError("set needs a number")

    async def use(cluster: Cluster) -> int:
        found = cluster.counter(name)
        if action == "add":
            value = await found.add(1 if number is None else number, timeout=options.timeout)
        elif action == "set":
            assert number is not None, "checked above"
            await found.set(number, timeout=options.timeout)
            value = number
        else:
            value = await found.get(timeout=options.timeout)
            if not value:
                await tell_if_absent(cluster, options, "counter", name)
        options.applied = "no" if action == "get" else "yes"
        options.out.show({"name": name, "value": value}, str(value))
        return ExitCode.OK

    return with_cluster(options, use)
