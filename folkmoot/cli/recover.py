"""`folkmoot recover` and `folkmoot drain`: when machines are lost, and before one is taken away."""

from __future__ import annotations

import contextlib
import itertools
import shutil
import sys
from pathlib import Path
from typing import TYPE_CHECKING

import attrs
import click

from folkmoot.cli.argument_types import Whole
from folkmoot.cli.exits import ExitCode
from folkmoot.cli.machines import load_machine, machine_option
from folkmoot.cli.options import CliCommand, Options

if TYPE_CHECKING:
    from collections.abc import Sequence

    from folkmoot.core.state.machine import Machine

PRICE = """\
The members that are lost for good had a majority, so nobody can say any more what was acknowledged
last. What this member has is made the beginning of a NEW cluster, of this member alone:

  - what only the others had is lost, however surely it was acknowledged;
  - what this member had in its log, and no majority had, is kept, though it was never acknowledged;
  - all sessions end: locks are free, and leaders are not leaders any more;
  - the old members stop if they come back and reach this one. Remove their data, and have them
    join. Where they cannot reach it, a majority of them would go on as the old cluster, and two
    clients could be inside of one lock: so keep them off, or keep this member's address.

If a majority of the old members can still be started, do that instead."""


@click.command(cls=CliCommand)
@click.argument("directory", type=click.Path(path_type=Path, exists=True, file_okay=False))
@click.option(
    "--force-new-cluster", is_flag=True, required=True, help="Say that this is what you want."
)
@click.option(
    "--address",
    required=True,
    metavar="HOST:PEERPORT,HOST:CLIENTPORT",
    help="Where this member is reached from now on.",
)
@click.option(
    "--to",
    type=click.Path(path_type=Path, exists=False),
    metavar="DIR",
    help="Make the new directory there, instead of in the place of the old one.",
)
@click.option("--yes", is_flag=True, help="Do not ask.")
@machine_option
@click.pass_obj
def recover(
    options: Options,
    directory: Path,
    force_new_cluster: bool,
    address: str,
    to: Path | None,
    yes: bool,
    machines: tuple[str, ...],
) -> int:
    """Begin a new cluster with what one member has, where the others are lost for good.

    For when no majority is left. Run it while the server is stopped, on the directory whose last
    entry has the highest term and, where that is equal, the highest index (`folkmoot log inspect`:
    log_last_term, log_last_index). The old directory is kept beside the new one.
    """
    if not yes:
        options.notice(PRICE)
        if not sys.stdin.isatty():
            raise click.UsageError("nobody is there to ask: give --yes")
        click.confirm("Begin a new cluster?", abort=True)
    old = directory.absolute()
    if to is None and old.is_mount():
        raise click.UsageError(f"{directory} is a mount point: give --to, and a directory below it")
    made = (to or old.with_name(f"{old.name}.recovering.partial")).absolute()
    if to is None and made.is_dir():
        shutil.rmtree(made)  # an earlier recovery was cut short
    held_s = _recover(options, old, made, address, [load_machine(one) for one in machines])
    kept = old
    if to is None:
        kept = _free_name(old)
        exchange(made, old)
        made.rename(kept)
    directory = to or directory
    data = {"directory": str(directory), "before": str(kept)}
    text = f"{directory} is the first member of a new cluster; what was there is in {kept}"
    options.applied = "yes"
    options.out.show(data, text if options.out.is_terminal else "\t".join(data.values()))
    if held_s:
        options.notice(
            f"programs that do not reach it hold their locks for up to {held_s:g} s after the "
            "majority was lost: do not start it before"
        )
    options.notice(f"start it: folkmoot server --data-dir {directory} --address {address}")
    return ExitCode.OK


def _recover(
    options: Options, old: Path, made: Path, address: str, kinds: Sequence[type[Machine]]
) -> float:
    """Make the new directory of what the old one has; return the longest timeout of a session that
    ends by that.
    """
    import anyio

    from folkmoot.cli.snapshot_restore import open_backup, restore
    from folkmoot.cli.snapshot_save import save_offline
    from folkmoot.config_sources import parse_addresses
    from folkmoot.core.identity import NO_CLUSTER
    from folkmoot.core.snapshot.bootstrap import Bootstrap
    from folkmoot.core.snapshot.compaction_policy import decode_members
    from folkmoot.core.snapshot.new_cluster import BUMP
    from folkmoot.core.snapshot_data import RecordKind
    from folkmoot.core.storage.files import DirectoryFiles
    from folkmoot.core.storage.manifest import load_manifest
    from folkmoot.core.types import NodeId

    peer, client = parse_addresses(address)
    found = load_manifest(DirectoryFiles(old))
    begun, given = Bootstrap.decode(found.bootstrap), options.load().node
    config = attrs.evolve(
        given,
        node_id=NodeId(found.node_id),
        cluster=begun.cluster or given.cluster,
        limits=attrs.evolve(given.limits, **begun.limits),
        data_dir=str(made),
        members=(),
        peer_address=peer,
        client_address=client,
    )
    before = [one for one in (found.cluster_id, *begun.succeeds) if one != NO_CLUSTER]
    backup = made.with_name(f"{made.name}.backup.partial")
    try:
        save_offline(options, backup, old, kinds, force=True, before=None, lost=())
        saved = open_backup(backup, config.storage.keyring)
        records = itertools.chain.from_iterable(saved.state_records())
        record = next(data for kind, _, data in records if kind == RecordKind.CONFIGURATION)
        members = decode_members(record).members
        others = [one.client_address for i, one in members.items() if i != found.node_id]
        if others and not given.tls.directory and any(one.certificate for one in members.values()):
            raise click.UsageError(
                "the members have certificates, and without one they cannot be asked whether the "
                "cluster lives: give this server's --config, or FOLKMOOT_TLS_DIRECTORY"
            )
        anyio.run(_check_lost, others, found.cluster_id.hex())
        restored = restore(options, backup, config, kinds, BUMP, before)
    finally:
        backup.unlink(missing_ok=True)
    return max((one.timeout_ms / 1000 for one in restored.state.sessions), default=0.0)


async def _check_lost(addresses: Sequence[str], cluster_id: str) -> None:
    """Refuse to begin a new cluster where the old one lives, or another member was recovered."""
    from folkmoot.cli.members import ask
    from folkmoot.core.errors import ConnectionLost, RemoteProtocolError, UsageError

    for address in addresses:
        with contextlib.suppress(ConnectionLost, RemoteProtocolError):
            status = await ask(address, "status", timeout_s=1.0)
            if status["cluster_id"] == cluster_id and status["leader"]:
                raise UsageError(
                    f"the cluster lives: {address} answers, and member {status['leader']} leads. "
                    "Have this server start, or replace it (`folkmoot member --help`)"
                )
            if cluster_id in status.get("succeeds", ()):
                raise UsageError(
                    f"another member was recovered already, and answers at {address}: have this "
                    "server --join that, on an empty directory"
                )


def exchange(one: Path, other: Path) -> None:
    """Let two directories change their names in one step: at no moment is there none, on which a
    server would begin an empty cluster.
    """
    import ctypes

    renameat2 = getattr(ctypes.CDLL(None, use_errno=True), "renameat2", None)
    at_cwd, exchanging = -100, 2
    names = bytes(one.absolute()), bytes(other.absolute())
    if renameat2 is None or renameat2(at_cwd, names[0], at_cwd, names[1], exchanging):
        # Not on this system, or not in this file system: then in three steps.
        beside = other.with_name(f"{other.name}.old")
        other.rename(beside)
        one.rename(other)
        beside.rename(one)


def _free_name(directory: Path) -> Path:
    number = 1
    while (found := directory.with_name(f"{directory.name}.before-{number}")).exists():
        number += 1
    return found


@click.command(cls=CliCommand)
@click.argument("node", type=Whole(min=1))
@click.option("--undo", is_flag=True, help="Let it serve and lead again.")
@click.pass_obj
def drain(options: Options, node: int, undo: bool) -> int:
    """Have the member NODE serve no clients and not lead, before its machine is taken away.

    Its clients go to the others with their sessions, so no lock is lost. Waits until it is done.
    It stays so until --undo, or until its server is started again.
    """
    from folkmoot.cli import running

    return running.run(lambda signals: _drain(options, node, undo=undo))


async def _drain(options: Options, node: int, *, undo: bool) -> int:
    import anyio

    from folkmoot.cli.members import ask, look
    from folkmoot.core.errors import ConnectionLost, Unavailable
    from folkmoot.url import addresses_of

    view = await look(addresses_of(options.url), timeout_s=min(options.timeout, 1.0))
    found = view.member(node)
    if found.status is None:
        raise ConnectionLost(f"member {node} at {found.client_address}: {found.trouble}")
    voters = [one for one in view.members if one.voter]
    up = [one for one in voters if one.status is not None and one.node_id != node]
    others = [one.node_id for one in up if not one.is_drained]  # those may be stopped, too
    if found.voter and not undo and all(one.is_drained for one in up):
        raise Unavailable(
            f"no voter but member {node} is up and takes clients: nobody could lead in its place"
        )
    said = ""
    while True:
        left = await ask(found.client_address, "drain", not undo, timeout_s=options.timeout)
        options.applied = "maybe"
        if undo or not (left["sessions"] or left["leads"]):
            break
        text = f"{left['sessions']} sessions are left" + (", and it leads" if left["leads"] else "")
        if text != said:
            options.notice(text)
            said = text
        await anyio.sleep(0.1)
    if undo:
        text = f"member {node} serves again"
    elif 2 * len(others) > len(voters) or not found.voter:
        text = f"member {node} is drained: it may be stopped"
    else:
        text = (
            f"member {node} is drained. DO NOT stop it: of {len(voters)} voters only {others} "
            "would be left, no majority"
        )
    options.applied = "yes"
    options.out.show({"node_id": node, "drained": not undo}, text)
    return ExitCode.OK
