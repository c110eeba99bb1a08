"""`folkmoot server --create`: the one-time step that lets a server begin a cluster alone.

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
from folkmoot.core.errors import ConfigError
from folkmoot.core.state.machine import Machine
from folkmoot.runtime import loggers
from folkmoot.runtime.data_layout import is_data_directory
from folkmoot.server.node import Node
from folkmoot.server.storage.disk.files import DirectoryFiles
from folkmoot.server.storage.metadata.manifest import load_manifest

_POLL_S = 0.05


def check_creation(config: NodeConfig, *, creates: bool) -> None:
    """Raise an error unless --create is given exactly if this server begins a cluster alone."""
    is_alone = not (config.is_embedded or len(config.members) > 1 or config.join.addresses)
    if creates and not is_alone:
        raise click.UsageError(
            "--create is for a server with --address or a list of one member, and without --join"
        )
    if not is_alone:
        return
    if not _is_blank(config.data_dir or ""):
        if creates:
            raise CannotStart(f"{config.data_dir} already holds a cluster: omit --create")
        return
    # The server itself explains that --reader and --replaces need --join.
    if not creates and config.join.votes and not config.join.replaces:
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
    try:
        async with Node(config, machines=machines) as node:
            lifecycle = node.server.replica.lifecycle
            while not lifecycle.identity.is_founded:  # noqa: ASYNC110 - no event
                await anyio.sleep(_POLL_S)
    except ConfigError as error:  # the settings are valid, so this host has a problem
        raise CannotStart(str(error)) from error
    loggers.server.info("created a cluster in %s: now start it without --create", config.data_dir)
    return ExitCode.OK
