"""`value`, `ids` and `counter`: the data primitives that have no keys."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import click

from folkmoot.cli.common.argument_types import NAME, Whole
from folkmoot.cli.common.data_options import (
    codec_option,
    equals_option,
    expires_option,
    if_value_option,
    if_version_option,
    name_argument,
    ttl_option,
    type_option,
    wait_option,
)
from folkmoot.cli.common.exits import ExitCode
from folkmoot.cli.common.options import DataCommand, Options
from folkmoot.cli.common.value_forms import raw_option, tagged_option
from folkmoot.cli.contents import data
from folkmoot.cli.contents.resources import tell_if_absent

if TYPE_CHECKING:
    from folkmoot.api.cluster import Cluster


@click.command(cls=DataCommand)
@type_option
@raw_option
@codec_option
@tagged_option
@ttl_option
@expires_option
@if_version_option
@if_value_option
@wait_option
@equals_option
@name_argument
@click.argument("action", type=click.Choice(["get", "set", "del"]), default="get")
@click.argument("value", required=False)
@click.pass_context
def value(context: click.Context, /, action: str, **arguments: Any) -> int:
    """Print, set or delete the value NAME. The options are those of `get`, `set` and `del`.

    \b
    folkmoot value banner set 'Back at noon' --ttl 3600
    folkmoot value banner
    """
    if (action == "set") != (arguments["value"] is not None):
        raise click.UsageError(
            "set needs a value" if action == "set" else f"{action} takes no value"
        )
    command = {"get": data.get, "set": data.set_, "del": data.delete}[action]
    accepted = {parameter.name for parameter in command.params}
    given = {name: one for name, one in arguments.items() if one is not None and one is not False}
    for parameter in context.command.params:
        if parameter.name in given.keys() - accepted:
            raise click.UsageError(f"{action} does not take {parameter.opts[0]}")
    defaults = {one.name: None for one in command.params if one.name and one.expose_value}
    code: int = context.invoke(command, **{**defaults, **given, "key": "", "kind": "value"})
    return code


@click.command(cls=DataCommand)
@click.argument("name", type=NAME)
@click.argument("action", type=click.Choice(["get", "next", "advance"]), default="get")
@click.argument("number", metavar="[N]", type=Whole(1, (1 << 63) - 1), required=False)
@click.pass_obj
def ids(options: Options, name: str, action: str, number: int | None) -> int:
    """Print the last ID that the generator NAME issued, take new IDs, or skip ahead.

    `next` prints N new IDs, by default one. `advance` makes every later ID greater than N, and
    never moves the generator backwards.
    """
    import anyio.lowlevel

    from folkmoot.cli.common.connect import with_cluster
    from folkmoot.cli.common.slow_reader import make_room
    from folkmoot.cli.contents.other_adapters import IdGeneratorAdapter

    if action == "get" and number is not None:
        raise click.UsageError("get takes no number")
    if action == "advance" and number is None:
        raise click.UsageError("advance needs a number")

    async def use(cluster: Cluster) -> int:
        if action == "next":
            block = await cluster.id_generator(name).block(number or 1, timeout=options.timeout)
        else:
            last = await IdGeneratorAdapter(cluster, name, options.timeout).advance(number or 0)
            block = range(last, last + 1)
            if not last:
                await tell_if_absent(cluster, options, "id_generator", name)
        options.applied = "no" if action == "get" else "yes"
        for one in block:
            options.out.event({"name": name, "value": one}, (one,))
            await make_room(options.out.file)
            await anyio.lowlevel.checkpoint()  # so that Ctrl-C ends a long listing
        return ExitCode.OK

    return with_cluster(options, use)


@click.command(cls=DataCommand)
@click.argument("name", type=NAME)
@click.argument("action", type=click.Choice(["get", "add", "set"]), default="get")
@click.argument("number", metavar="[N]", type=Whole(), required=False)
@click.pass_obj
def counter(options: Options, name: str, action: str, number: int | None) -> int:
    """Print the counter NAME, add N to it, or set it to N.

    For `add`, N defaults to 1 and may be negative.
    """
    from folkmoot.cli.common.connect import with_cluster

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
