"""`clear`: empty a data primitive without ending its watches and views."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from folkmoot.cli.common.data_options import name_argument, with_adapter
from folkmoot.cli.common.options import DataCommand, Options
from folkmoot.cli.contents.resources import look_up

if TYPE_CHECKING:
    from folkmoot.cli.contents.adapter_base import Adapter


@click.command(cls=DataCommand)
@name_argument
@click.pass_obj
def clear(options: Options, map_name: str) -> int:
    """Atomically delete every entry of a collection or value, and print the revision.

    Unlike `resource delete`, this keeps watches, views and callbacks running. A resource that
    does not exist counts as empty.

    A counter or ID generator cannot be cleared.
    """

    async def use(target: Adapter) -> None:
        is_absent = await look_up(target.cluster, map_name, options.timeout) is None
        revision = await target.clear()
        options.applied = "yes"
        if is_absent:
            options.notice(f"there is no resource {map_name!r}")
        result = {"name": map_name, "revision": revision}
        options.out.show(result, "") if revision is None else options.out.revision(result)

    return with_adapter(options, map_name, None, use)
