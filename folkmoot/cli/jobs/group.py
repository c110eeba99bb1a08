"""The command `group`."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from folkmoot.cli.common.argument_types import NAME
from folkmoot.cli.common.exits import ExitCode
from folkmoot.cli.common.options import CliCommand, Options
from folkmoot.cli.common.value_forms import shown, tagged_option

if TYPE_CHECKING:
    from folkmoot.api.cluster import Cluster


@click.command(cls=CliCommand)
@tagged_option
@click.option("--shards", is_flag=True, help="List the shards of own() with their owners instead.")
@click.argument("name", type=NAME)
@click.pass_obj
def group(options: Options, name: str, shards: bool) -> int:
    """List the members of a group with their metadata, or the owners of its shards.

    With --shards, WAITING counts the members that wait for the owner to give a shard up. A shard
    that no member has asked for may be missing.
    """
    from folkmoot.cli.common.connect import with_cluster

    async def use(cluster: Cluster) -> int:
        await (_list_shards if shards else _list_members)(options, cluster, name)
        return ExitCode.OK

    return with_cluster(options, use)


async def _list_members(options: Options, cluster: Cluster, name: str) -> None:
    members = await cluster.group(name).members(timeout=options.timeout)
    rows = [{"name": one, "value": shown(options, value)} for one, value in members.items()]
    options.out.table(rows, {"name": "name", "value": "value"}, empty="There are no members.")


async def _list_shards(options: Options, cluster: Cluster, name: str) -> None:
    from folkmoot.primitives.coordination._sharding import election_name

    prefix, rows = election_name(name, ""), []
    for resource in await cluster.resources(prefix=prefix, timeout=options.timeout):
        if resource.type_name == "election":
            found = await cluster.election(resource.name).describe(timeout=options.timeout)
            owner = found.leader
            rows.append(
                {
                    "shard": resource.name.removeprefix(prefix),
                    "owner": owner and shown(options, owner.value),
                    "token": owner and owner.token,
                    "session": owner and owner.session,
                    "waiting": found.waiting,
                }
            )
    numbers = "token", "session", "waiting"
    columns = {one: one for one in ("shard", "owner", *numbers)}
    options.out.table(rows, columns, right=numbers, empty="There are no shards.")
