"""`folkmoot recover`: create a new cluster from one member's data after a loss of quorum."""

from __future__ import annotations

import itertools
import math
import os
import shlex
import sys
from contextlib import ExitStack
from pathlib import Path
from typing import TYPE_CHECKING

import attrs
import click

from folkmoot.cli.common.argument_types import Whole
from folkmoot.cli.common.exits import ExitCode
from folkmoot.cli.common.machines import load_machine, machine_option
from folkmoot.cli.common.options import CliCommand, Options
from folkmoot.system import disk

if TYPE_CHECKING:
    from collections.abc import Sequence

    from folkmoot.core.config import NodeConfig
    from folkmoot.core.state.multiplexer import Multiplexer

ASK_S = 2.0
"""Each other member has at least this long to accept a connection, and again to respond."""
PRICE = """\
Without a majority, there is no way to know which writes were acknowledged last. This command
creates a NEW single-member cluster from this member's data:

  - Writes that only the other members stored are lost, even if they were acknowledged.
  - Uncommitted writes in this member's log are kept, although they were never acknowledged.
  - All sessions and leases end: locks are released, and elected leaders lose their leadership.
  - Old members stop if they restart and reach this one. Move their data aside and rejoin them.
    If they cannot reach it, a majority of them can resume the old cluster, and two clients could
    hold the same lock. Keep them stopped, or keep this member's address.

If a majority of the old members can still be started, do that instead."""


@click.command(cls=CliCommand)
@click.argument("directory", type=click.Path(path_type=Path, exists=True, file_okay=False))
@click.option(
    "--force-new-cluster", is_flag=True, required=True, help="Confirm that you want a new cluster."
)
@click.option(
    "--address",
    required=True,
    metavar="HOST:PEERPORT,HOST:CLIENTPORT",
    help="This member's addresses in the new cluster.",
)
@click.option(
    "--to",
    type=click.Path(path_type=Path, exists=False),
    metavar="DIR",
    help="Write the new data directory here instead of replacing the old one.",
)
@click.option(
    "--lost",
    type=Whole(min=1),
    multiple=True,
    metavar="N",
    help="Treat member N as lost without contacting it. Repeatable.",
)
@click.option(
    "--bump",
    type=Whole(min=1, max=1 << 48),
    metavar="N",
    help="Amount added to tokens, versions and ids. Double it if the same cluster was recovered "
    "or restored before.  [default 300000000]",
)
@click.option("--yes", is_flag=True, help="Skip the confirmation prompt.")
@machine_option
@click.pass_obj
def recover(
    options: Options,
    directory: Path,
    force_new_cluster: bool,
    address: str,
    to: Path | None,
    lost: tuple[int, ...],
    bump: int | None,
    yes: bool,
    machines: tuple[str, ...],
) -> int:
    """Recover from permanent quorum loss by creating a new cluster from one member's data.

    Stop the server first. Choose the data directory with the highest log_last_term and, if tied,
    the highest log_last_index; `folkmoot log inspect` shows both. The old directory is kept next
    to the new one.

    It waits 2 seconds for each old member to respond. --timeout can extend that, but not shorten
    it.

    It refuses to run if another member has already been recovered, or if a majority still appears
    to be listening; see --lost. The old directory becomes DIR.before-N. Files from an interrupted
    attempt, which may be the original, are kept as DIR.interrupted-N. If the directory is a mount
    point, pass --to with a new directory inside it.

    It cannot detect members behind a network partition. An old member that reaches the recovered
    server at its old address exits.
    """
    if not yes:
        options.notice(PRICE)
        if not sys.stdin.isatty():
            raise click.UsageError("cannot prompt for confirmation here: pass --yes")
        click.confirm("Create a new cluster?", abort=True)
    from folkmoot.cli.storage.offline import keep_owner
    from folkmoot.cli.storage.snapshot_restore import restore
    from folkmoot.cli.storage.snapshot_save import saved_offline
    from folkmoot.core.snapshot.new_cluster import RECOVERY_BUMP

    old, kinds = directory.resolve(), [load_machine(one) for one in machines]
    if to is None and os.path.ismount(old):
        raise click.UsageError(
            f"{directory} is a mount point: pass --to with a directory inside it"
        )
    made = (to or old.with_name(f"{old.name}.recovering.partial")).absolute()
    config, before = _new_member(options, old, made, address)
    backup = made.with_name(f"{made.name}.backup.partial")
    try:
        # Locked up to the exchange: a server that started meanwhile would have its writes lost.
        with ExitStack() as locked:
            saving = saved_offline(options, backup, old, kinds, force=True, before=None)
            saved = locked.enter_context(saving)
            _check_lost(options, backup, config, before, lost)
            if to is None:
                _move_leftover_aside(options, made, old)
            restored = restore(options, backup, config, kinds, bump or RECOVERY_BUMP, before)
            keep_owner([*made.rglob("*"), made], old)  # itself last: until then nobody gets in
            options.applied = "maybe"
            if not disk.CAN_MOVE_OPEN_FILES:  # a server that starts now makes the exchange fail
                locked.close()
            kept = _take_its_place(made, old) if to is None else old
    finally:
        backup.unlink(missing_ok=True)
    options.applied = "yes"
    held_s = max((one.timeout_ms / 1000 for one in restored.state.sessions), default=0.0)
    _tell(options, to or directory, kept, saved.left_out, held_s)
    _warn_of_leases(options, restored.state)
    options.notice(f"start it: {_start_command(to or directory, address, config, machines)}")
    return ExitCode.OK


def _start_command(
    directory: Path, address: str, config: NodeConfig, machines: Sequence[str]
) -> str:
    """Return the command line that starts the recovered member."""
    words = ["folkmoot", "server", "--data-dir", str(directory), "--address", address]
    if config.tls.directory:  # a placeholder, because `recover` also accepts a client certificate
        words += ["--tls", "SERVER_CERT_DIR"]
    elif config.tls.insecure:
        words.append("--insecure")
    if config.storage.keyring:
        words += ["--set", f"storage.keyring={config.storage.keyring}"]
    for machine in machines:
        words += ["--machine", machine]
    return shlex.join(words)


def _tell(
    options: Options, directory: Path, kept: Path, left_out: Sequence[str], held_s: float
) -> None:
    data = {"directory": str(directory), "before": str(kept), "left_out": list(left_out)}
    text = f"{directory} is the first member of a new cluster; the old data is in {kept}"
    options.out.show(data, text if options.out.is_terminal else f"{directory}\t{kept}")
    for left in left_out:
        options.notice(f"left out: {left}")
    if held_s:
        options.notice(
            f"disconnected clients hold their locks for up to {held_s:g} s after the majority was "
            "lost: wait that long before you start the server"
        )


def _warn_of_leases(options: Options, state: Multiplexer) -> None:
    """Say how long the holders of the old cluster's leases may still rely on their grants."""
    table = state.sessions
    # This member may have missed a renewal, so each lease counts for at least its TTL.
    left_ms = [max(one.timeout_ms, table.leases.expiry(one) - state.time) for one in table.leases]
    left_ms += [
        table.release_time(one) - state.time for one in table.leaving.values() if one.is_lease
    ]
    if (held_ms := max(left_ms, default=0)) > 0:
        options.notice(
            f"holders of leases may rely on their locks for up to {math.ceil(held_ms / 1000):,} s "
            "after the majority was lost, or longer if this member missed a longer lease or "
            "renewal: stop them, or wait that long before you start the server"
        )


def _move_leftover_aside(options: Options, made: Path, old: Path) -> None:
    """Keep what an earlier try has left: cut short behind the exchange, that is the original."""
    if made.exists():
        aside = made.rename(_free_name(old, "interrupted"))
        options.notice(f"files from an earlier attempt were moved to {aside}")


def _take_its_place(made: Path, old: Path) -> Path:
    """Put the new directory in the place of the old one; return where that is kept."""
    from folkmoot.core.storage.files import DirectoryFiles

    kept = _free_name(old, "before")
    exchange(made, old)
    made.rename(kept)
    DirectoryFiles(old.parent).sync_dir()
    return kept


def _new_member(
    options: Options, old: Path, made: Path, address: str
) -> tuple[NodeConfig, list[bytes]]:
    """Return the new cluster's member, and the ids of the clusters that it comes after."""
    from folkmoot.core.protocol.identity import NO_CLUSTER
    from folkmoot.core.snapshot.bootstrap import Bootstrap
    from folkmoot.core.storage.files import DirectoryFiles
    from folkmoot.core.storage.manifest import load_manifest
    from folkmoot.core.types import NodeId
    from folkmoot.settings.config_sources import parse_addresses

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
    return config, [one for one in (found.cluster_id, *begun.succeeds) if one != NO_CLUSTER]


def _check_lost(
    options: Options, backup: Path, config: NodeConfig, before: list[bytes], lost: Sequence[int]
) -> None:
    """Refuse to begin a new cluster where the old one lives, or another member was recovered."""
    import anyio

    from folkmoot.cli.storage.snapshot_restore import open_backup
    from folkmoot.core.errors import UsageError
    from folkmoot.core.protocol.snapshot_data import RecordKind
    from folkmoot.core.snapshot.compaction_policy import decode_members

    saved = open_backup(backup, config.storage.keyring)
    records = itertools.chain.from_iterable(saved.state_records())
    old = decode_members(next(one for kind, _, one in records if kind == RecordKind.CONFIGURATION))
    others = {i: one for i, one in old.members.items() if i not in (config.node_id, *lost)}
    if not config.tls.directory and any(one.certificate for one in others.values()):
        raise click.UsageError(
            "the members use TLS, so a certificate is required to check whether the cluster is "
            "still running: pass this server's --config, or set FOLKMOOT_TLS_DIRECTORY"
        )
    ids = {one.hex() for one in before}
    timeout_s = options.at_least(ASK_S)  # a shorter wait could mistake a live member for lost
    signs = {
        i: anyio.run(_sign_of_life, one.client_address, ids, timeout_s) for i, one in others.items()
    }
    living = {i: sign for i, sign in signs.items() if sign and i in old.voters}
    if living and 2 * len(old.voters & {config.node_id, *living}) > len(old.voters):
        raise UsageError(
            "a majority of the old cluster may still be available: "
            + "; ".join(f"member {i}: {sign}" for i, sign in living.items())
            + ". Start this server normally, or confirm each lost member with --lost N"
        )


async def _sign_of_life(address: str, cluster_ids: set[str], timeout_s: float) -> str:
    """Say why a member may live; empty where it does not. Raises where the cluster surely does."""
    import anyio

    from folkmoot.cli.common.members import ask
    from folkmoot.core.errors import ConnectionLost, RemoteProtocolError, UsageError
    from folkmoot.transport.address import parse_address

    try:
        with anyio.fail_after(timeout_s):
            await (await anyio.connect_tcp(*parse_address(address))).aclose()
    except (OSError, UnicodeError):
        return ""
    try:
        status = await ask(address, "status", timeout_s=timeout_s)
    except (ConnectionLost, RemoteProtocolError) as error:  # it is slow, or TLS is set up wrongly
        return f"something listens, and {error}"
    is_old = status["cluster_id"] in cluster_ids
    if is_old and status["leader"]:
        raise UsageError(
            f"the cluster is still running: {address} responds, and member {status['leader']} is "
            "the leader. Start this server normally, or replace it (`folkmoot member --help`)"
        )
    if not is_old and not cluster_ids.isdisjoint(status.get("succeeds", ())):
        raise UsageError(
            f"another member was recovered already, and is running at {address}: start this "
            "server with --join and an empty directory"
        )
    return f"{address} answers" if is_old else ""


def exchange(one: Path, other: Path) -> None:
    """Let two directories change their names in one step: at no moment is there none, on which a
    server would begin an empty cluster.
    """
    if not disk.try_exchange(one, other):
        beside = other.with_name(f"{other.name}.old")
        disk.rename_directory(other, beside)
        disk.rename_directory(one, other)
        disk.rename_directory(beside, one)


def _free_name(directory: Path, word: str) -> Path:
    number = 1
    while (found := directory.with_name(f"{directory.name}.{word}-{number}")).exists():
        number += 1
    return found
