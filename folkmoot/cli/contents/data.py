"""`get`, `set`, `add`, `del`, `keys`, `items` and `codec`: collections from a shell.

The commands convert values (`values.py`) and leave the rest to the resource's adapter.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import TYPE_CHECKING, Any

import click

from folkmoot.cli.common.argument_types import KEY, NAME, Whole
from folkmoot.cli.common.data_options import (
    codec_option,
    equals_option,
    expires_option,
    if_value_option,
    if_version_option,
    kind_option,
    name_argument,
    prefix_option,
    ttl_option,
    type_option,
    value_of,
    wait_option,
    with_adapter,
)
from folkmoot.cli.common.exits import Absent, ExitCode
from folkmoot.cli.common.options import DataCommand, Options
from folkmoot.cli.common.value_forms import input_type, raw_option, reader, tagged_option
from folkmoot.cli.contents.resources import look_up, tell_if_absent, tell_if_guessed
from folkmoot.core.errors import UsageError

if TYPE_CHECKING:
    from folkmoot.api.cluster import Cluster
    from folkmoot.cli.common.values import Codec, Type
    from folkmoot.cli.contents.adapter_base import Adapter, Record
    from folkmoot.primitives.maps._key_wait import Accepts

_key = click.argument("key", type=NAME)


@click.command(cls=DataCommand)
@raw_option
@codec_option
@tagged_option
@wait_option
@equals_option
@kind_option
@name_argument
@click.argument("key", type=KEY)
@click.pass_obj
def get(
    options: Options,
    raw: bool,
    codec: Codec | None,
    wait: float | None,
    equals: str | None,
    kind: str | None,
    map_name: str,
    key: str,
) -> int:
    """Print the value of KEY. Exits with 1 if the key does not exist.

    KEY is a path in a tree, an index in a list, and an element in a set. A multimap gives a list
    of values. Strings are printed as text, and other values as JSON, each followed by a newline.
    With --json, the fields are key, value, version and ttl.

    --wait works on maps and values, and exits with 1 when the time is up. A resource that does
    not exist yet is opened as a map unless you pass --kind.

    In JSON, bytes and undecodable values appear as {"base64": "..."}, and NaN and infinities as
    {"$float": "nan"}. Without --tagged, the output is not lossless: {"base64": "..."} may be bytes
    or an object, all keys become strings, and null is printed as an empty line. Commands warn about
    these cases on standard error, except with --json.
    """
    if equals is not None and wait is None:
        raise click.UsageError("--equals needs --wait SECONDS")
    typed = None if equals is None else value_of(equals)

    async def use(target: Adapter) -> None:
        if wait is None:
            read = bytes if raw else reader(options, await target.values(codec))
            found = await target.get(key, read)
        else:
            accepts = _equal_to(
                typed, target, key, "bytes" if raw else codec, input_type(options, None)
            )
            if kind is None:
                await tell_if_guessed(target.cluster, options, map_name)
            found = await target.wait_for(key, accepts, wait)
            if found is None and typed is not None:
                raise Absent(f"{key or map_name!r} did not equal {equals!r} within {wait:g} s")
            if found is not None and isinstance(data := found.value, bytes) and not raw:
                found = found._replace(
                    value=reader(options, await target.values(codec, [data]))(data)
                )
        if found is None:
            raise await _absent(target, key)
        if options.json:
            options.out.show({"key": key, **found._asdict()})
        elif raw and isinstance(found.value, bytes):
            options.out.raw(found.value)
        else:
            options.out.value(found.value)

    return with_adapter(options, map_name, kind, use)


def _equal_to(
    typed: bytes | None, target: Adapter, key: str, codec: Codec | None, type_: Type | None = None
) -> Accepts:
    """Return a predicate that compares a stored value with the user's input, `typed`.

    The input is parsed as if `set` were replacing that value. If `typed` is None, any value
    matches.
    """
    from folkmoot.primitives.values.json_form import plain_values

    async def accepts(data: bytes) -> bool:
        if typed is None or (codec == "bytes" and type_ != "tagged"):
            return typed in (None, data)
        values = (await target.values(codec, [data])).instead_of(key, data)
        try:
            wanted, _ = target.encode(values, typed, type_)
        except UsageError:
            if type_ is not None:
                raise
            return False  # the stored value has another type
        essence = plain_values(values.codec).essence
        return essence(data) == essence(wanted)

    return accepts


async def _absent(target: Adapter, key: str) -> Absent:
    """Return the error for a missing key, which also says if the whole resource is missing."""
    if await look_up(target.cluster, target.name, target.timeout_s) is None:
        return Absent(f"{target.missing(key)}: there is no such {target.type_name}")
    return Absent(target.missing(key))


def _show_change(options: Options, key: str, revision: int | None) -> None:
    result = {"key": key, "revision": revision}
    options.out.show(result, "") if revision is None else options.out.revision(result)


@click.command("set", cls=DataCommand)
@type_option
@raw_option
@codec_option
@tagged_option
@kind_option
@ttl_option
@expires_option
@if_version_option
@name_argument
@_key
@click.argument("value")
@click.pass_obj
def set_(
    options: Options,
    /,
    type_: Type | None,
    raw: bool,
    codec: Codec | None,
    kind: str | None,
    map_name: str,
    key: str,
    value: str,
    **flags: Any,
) -> int:
    """Set KEY to VALUE and print the revision. A VALUE of "-" reads standard input.

    VALUE gets the type of the key's current value or, for a new key, of the other values. If
    there are none, it is a string, but text that is also JSON, such as 3, needs --type. So does
    a value of a different type, and a new true or false among strings. Write objects as JSON.
    A new resource is a map unless you pass --kind.

    Without --ttl or --expires-at, any expiry that the key had is removed.

    \b
    folkmoot set greetings me hello
    folkmoot set stock apples 3 --type int
    folkmoot set users ada '{"name": "Ada", "age": 36}' --type json
    folkmoot set services /api up --kind tree

    Exits with 1 if --if-version does not match.

    Types inside lists and objects are not checked. If the other values have several types, the one
    that matches VALUE is used. A boolean also accepts on/off, yes/no and 1/0. A string that looks
    like another type, such as 3, prints a warning. With --type json, write bytes as
    {"base64": "..."}. JSON can nest 100 levels; deeper stored values are shown as bytes.
    """
    from folkmoot.cli.contents.adapter_base import WriteFlags

    typed, type_ = value_of(value), input_type(options, type_)

    async def use(target: Adapter) -> None:
        data, warning = typed, ""
        if not raw:
            present = await target.replaced(key)
            values = (await target.values_for_write(codec)).instead_of(key, present)
            data, warning = target.encode_new(values, typed, type_)
        revision = await target.set(key, data, WriteFlags(**flags))
        options.applied = "yes"
        if warning:
            options.notice(f"{key or map_name!r} is {warning}")
        _show_change(options, key, revision)

    return with_adapter(options, map_name, kind, use)


@click.command(cls=DataCommand)
@type_option
@codec_option
@tagged_option
@kind_option
@ttl_option
@expires_option
@click.option(
    "--ensure-expiry",
    is_flag=True,
    default=None,
    help="Only checks that --ttl or --expires-at is given.",
)
@name_argument
@click.argument("first", metavar="[KEY]")
@click.argument("second", metavar="VALUE", required=False)
@click.pass_obj
def add(
    options: Options,
    /,
    type_: Type | None,
    codec: Codec | None,
    kind: str | None,
    map_name: str,
    first: str,
    second: str | None,
    **flags: Any,
) -> int:
    """Add to a set, list, multimap or counter map. A new resource needs --kind.

    \b
    folkmoot add admins ada --kind set              prints whether it is new
    folkmoot add steps build --kind list            prints the length
    folkmoot add steps 0 checkout                   inserts before index 0
    folkmoot add roles ada editor --kind multi_map  prints whether it is new
    folkmoot add hits /home 5 --kind counter_map    prints the count

    VALUE is read as by `set`. --ttl and --expires-at apply to a new entry, and to a count that has
    no expiry.
    """
    from folkmoot.cli.common.argument_types import bytes_of
    from folkmoot.cli.contents.adapter_base import WriteFlags

    type_ = input_type(options, type_)
    words = (value_of(first),) if second is None else (bytes_of(first), value_of(second))

    async def use(target: Adapter) -> None:
        key, typed = target.split_addition(words)
        values = await target.values_for_write(codec)
        data, warning = (b"", "") if typed is None else target.encode_new(values, typed, type_)
        text = NAME(key.decode(errors="surrogateescape"))
        result = await target.add(text, data, values.codec, WriteFlags(**flags))
        options.applied = "yes"
        if warning:
            options.notice(f"the value is {warning}")
        options.out.event({"name": map_name, **result}, tuple(result.values()))

    return with_adapter(options, map_name, kind, use, default=None)


@click.command("del", cls=DataCommand)
@click.option(
    "--if-version", type=Whole(min=1), metavar="N", help="Delete only if the key has this version."
)
@if_value_option
@click.option("--many", is_flag=True, help="Delete several keys of a map atomically.")
@click.option("--recursive", is_flag=True, help="Also delete a tree node's descendants.")
@click.option("--value", metavar="VALUE", help="Delete only this value of a multimap's key.")
@type_option
@codec_option
@tagged_option
@name_argument
@_key
@click.argument("more", metavar="[KEY]...", type=NAME, nargs=-1)
@click.pass_obj
def delete(
    options: Options,
    if_version: int | None,
    if_value: str | None,
    many: bool,
    recursive: bool,
    value: str | None,
    type_: Type | None,
    codec: Codec | None,
    map_name: str,
    key: str,
    more: tuple[str, ...] | None,
    kind: str | None = None,
) -> int:
    """Delete KEY and print the revision. Exits with 1 if the key does not exist.

    With --many, exits with 1 if none of the keys exists. If a get_or_compute() is computing a
    key, the command ends that computation, and succeeds.

    KEY is a path in a tree, an index in a list, and an element in a set. Also exits with 1 if
    --if-value or --if-version does not match.
    """
    from folkmoot.cli.contents.adapter_base import WriteFlags

    flags = WriteFlags(if_version=if_version, recursive=recursive or None)
    typed, type_ = None if value is None else value_of(value), input_type(options, type_)
    if many:
        if flags != WriteFlags() or (value, if_value) != (None, None):
            raise click.UsageError(
                "--many takes no --if-version, --if-value, --value or --recursive"
            )
        return _delete_many(options, map_name, [key, *(more or ())])
    if more:
        raise click.UsageError(f"unexpected extra argument {more[0]!r}: pass --many")
    if value is not None and if_value is not None:
        raise click.UsageError("--value is for a multimap and --if-value for a map: pass only one")
    expected = None if if_value is None else value_of(if_value)

    async def use(target: Adapter) -> None:
        revision: int | None
        computed: list[str] = []
        try:
            if expected is not None:
                accepts = _equal_to(expected, target, key, codec, type_)
                revision = await target.delete_if(key, accepts, flags)
            elif typed is None:
                computed = await target.being_computed([key])
                revision = await target.delete(key, flags)
            else:
                flags.only(target)
                values = await target.values(codec)
                data, _ = target.encode(values, typed, type_)
                revision = await target.delete_value(key, data, values.codec)
        except KeyError:
            if not computed:
                raise await _absent(target, key if value is None else f"{key}={value}") from None
            revision = None
            _tell_of_ended(options, target, computed)
        options.applied = "yes"
        _show_change(options, key, revision)

    return with_adapter(options, map_name, kind, use)


def _tell_of_ended(options: Options, target: Adapter, keys: list[str]) -> None:
    for key in keys:
        options.notice(f"ended the computation of {key!r} in {target}")


def _delete_many(options: Options, map_name: str, keys: list[str]) -> int:
    async def use(target: Adapter) -> None:
        computed = await target.being_computed(keys)
        revision, count = await target.delete_many(keys)
        if not count and not computed:
            raise Absent(f"none of the {len(keys)} keys is in {target}")
        _tell_of_ended(options, target, computed)
        options.applied = "yes"
        options.out.revision({"deleted": count, "revision": revision})

    return with_adapter(options, map_name, None, use)


@click.command(cls=DataCommand)
@prefix_option
@name_argument
@click.pass_obj
def keys(options: Options, prefix: str, map_name: str) -> int:
    """List the keys of a collection in order, as of a single revision."""

    async def use(target: Adapter) -> None:
        found = await target.keys(prefix)
        if not found:
            await tell_if_absent(target.cluster, options, target.type_name, map_name)
        if options.json:
            options.out.show(found)
        for key in () if options.json else found:
            options.out.event({}, (key,))

    return with_adapter(options, map_name, None, use)


@click.command(cls=DataCommand)
@prefix_option
@raw_option
@codec_option
@tagged_option
@click.option("--versions", is_flag=True, help="Also print the version and TTL of a map's keys.")
@name_argument
@click.pass_obj
def items(
    options: Options, prefix: str, raw: bool, codec: Codec | None, versions: bool, map_name: str
) -> int:
    """List the contents of any data primitive in key order, one entry per line.

    The resource is read in pages, so concurrent changes may or may not appear.

    Unlike `keys`, it also works on a value, counter or ID generator.
    """
    from folkmoot.cli.common.slow_reader import make_room

    async def rows(target: Adapter) -> AsyncIterator[tuple[str, bytes, Record]]:
        if versions:
            async for key, one in target.versioned(prefix):
                yield key, one.value, {"version": one.version, "ttl": one.ttl}
        else:
            async for entry in target.entries(prefix):
                yield entry.key, entry.data, {}

    async def use(target: Adapter) -> None:
        read = None
        async for key, data, details in rows(target):
            if read is None:
                read = bytes if raw else reader(options, await target.values(codec, [data]))
            row = {"key": target.label(key), "value": read(data)}
            shown = {column: row[column] for column in target.columns()} | details
            options.out.event(shown, tuple(shown.values()))
            await make_room(options.out.file)
        if read is None:
            await tell_if_absent(target.cluster, options, target.type_name, map_name)

    return with_adapter(options, map_name, None, use, is_stream=True)


@click.command("codec", cls=DataCommand)
@click.argument("name", type=NAME)
@click.argument(
    "codec", type=click.Choice(["msgpack", "json", "bytes", "custom", "none"]), required=False
)
@click.pass_obj
def codec_(options: Options, name: str, codec: str | None) -> int:
    """Print or change the codec that a resource records. Stored values are not converted.

    Without a record or --codec, commands use the codec that decodes the existing values, and
    msgpack for an empty resource. If the values are ambiguous (5 in JSON is 53 in msgpack), they
    exit with 2. Pass --codec, or record the codec once with `folkmoot codec NAME json`.

    Values of a custom codec are handled as bytes. A write whose --codec contradicts the record
    exits with 2, except for `queue put`.
    """
    from folkmoot.cli.common.connect import with_cluster
    from folkmoot.primitives.values.stored_values import describe_stored, record_codec

    async def use(cluster: Cluster) -> int:
        info = await describe_stored(cluster.client, name, timeout=options.timeout)
        if info is None:
            raise Absent(f"there is no resource {name!r}")
        recorded = info.codec
        if codec is not None:
            recorded = None if codec == "none" else codec
            await record_codec(cluster.client, name, recorded, timeout=options.timeout)
            options.applied = "yes"
        options.out.show({"name": name, "codec": recorded}, recorded or "none")
        return ExitCode.OK

    return with_cluster(options, use)
