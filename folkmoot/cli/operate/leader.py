"""`folkmoot leader show` and `folkmoot leader transfer`."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from folkmoot.cli.common.argument_types import Whole
from folkmoot.cli.common.exits import ExitCode
from folkmoot.cli.common.options import CliGroup, Options

if TYPE_CHECKING:
    from folkmoot.server.reports.members import ClusterView, MemberView

POLL_INTERVAL_S = 0.05


@click.group(cls=CliGroup)
def leader() -> None:
    """Show or transfer cluster leadership."""


@leader.command()
@click.pass_obj
def show(options: Options) -> int:
    """Print the leader's node id, client address and term."""
    from folkmoot.cli.common import running

    return running.run(lambda signals: _show(options))


@leader.command()
@click.argument("node", type=Whole(min=1), required=False)
@click.pass_obj
def transfer(options: Options, node: int | None) -> int:
    """Transfer leadership to NODE or to the best follower.

    Waits for the transfer to finish. Writes pause for a few milliseconds, and none is lost.
    Further transfers are rejected for ten election timeouts (5 s by default).
    """
    from folkmoot.cli.common import running

    return running.run(lambda signals: _transfer(options, node or 0))


async def _show(options: Options) -> int:
    from folkmoot.cli.common.members import find_leader

    view = await find_leader(options)
    return _print(options, view.require_leader(), view)


async def _transfer(options: Options, node: int) -> int:
    import anyio

    from folkmoot.cli.common.members import ask_member, check_cluster_name, find_leader

    view = await find_leader(options)
    check_cluster_name(options, view)
    before = view.require_leader()
    if node:
        view.member(node)
    if node != before.node_id:
        await ask_member(before, "transfer_leader", node, timeout_s=options.timeout)
        options.applied = "maybe"
        with anyio.move_on_after(options.timeout):
            while True:
                await anyio.sleep(POLL_INTERVAL_S)
                view = await find_leader(options)
                if view.leader is not None and _moved(view.leader.node_id, before.node_id, node):
                    break
    found = view.leader
    if found is None or not _moved(found.node_id, before.node_id, node):
        from folkmoot.core.errors import Unavailable

        raise Unavailable(f"leadership did not move within {options.timeout:g} s")
    options.applied = "yes"
    return _print(options, found, view)


def _moved(now: int, before: int, wanted: int) -> bool:
    return now == wanted if wanted else now != before


def _print(options: Options, member: MemberView, view: ClusterView) -> int:
    term = view.best.get("term")
    data = {"leader": member.node_id, "client_address": member.client_address, "term": term}
    if options.out.is_terminal:
        text = f"node {member.node_id} at {member.client_address} leads in term {term}"
    else:
        text = f"{member.node_id}\t{member.client_address}\t{term}"
    options.out.show(data, text)
    return ExitCode.OK
