"""`folkmoot server --create`: the one-time step that lets a server with --address begin a cluster.

Such a server lists no other members, so nothing else would stop it from serving an empty cluster
at the address of a member whose disk is lost or not mounted. The step exits when it is done, so
the option cannot stay in a unit file.
"""

from __future__ import annotations

from collections.abc import Sequence

import anyio
import click

from folkmoot.cli.common.exits import CannotStart, ExitCode
from folkmoot.core.config import NodeConfig
from folkmoot.core.diagnostics import loggers
from folkmoot.core.replica.membership.founding import check_founder
from folkmoot.core.state.machine import Machine
from folkmoot.core.storage.disk.files import DirectoryFiles
from folkmoot.core.storage.layout import is_data_directory
from folkmoot.core.storage.metadata.manifest import load_manifest
from folkmoot.node import Node

_POLL_S = 0.05


def check_creation(config: NodeConfig, *, creates: bool) -> None:
    """Raise an error unless --create is given exactly if this server would begin a cluster."""
    has_address_alone = not (config.is_embedded or config.members or config.join.addresses)
    if creates and not has_address_alone:
        raise click.UsageError("--create needs --address, without --member or --join")
    if not has_address_alone:
        return
    if not _is_blank(config.data_dir or ""):
        if creates:
            raise CannotStart(f"{config.data_dir} already holds a cluster: omit --create")
        return
    check_founder(config)
    if not creates:
        raise CannotStart(
            f"{config.data_dir} holds no cluster. If its disk is not mounted, mount it. To join a "
            "cluster, pass --join. To begin a new one, run this command once with --create"
        )


def _is_blank(root: str) -> bool:
    return not is_data_directory(root) or load_manifest(DirectoryFiles(root)).identity.is_blank


async def create_cluster(config: NodeConfig, machines: Sequence[type[Machine]]) -> int:
    """Run the server until it has stored a new cluster.

    It listens meanwhile, so that it waits if another cluster still lists its address as a member.
    """
    async with Node(config, machines=machines) as node:
        while not node.server.replica.lifecycle.identity.is_founded:  # noqa: ASYNC110 - no event
            await anyio.sleep(_POLL_S)
    loggers.server.info("created a cluster in %s: now start it without --create", config.data_dir)
    return ExitCode.OK
