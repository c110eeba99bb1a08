"""`folkmoot snapshot save`, `inspect` and `restore`: backups in one file each."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from folkmoot.cli.argument_types import Whole
from folkmoot.cli.exits import ExitCode
from folkmoot.cli.machines import load_machine, machine_option
from folkmoot.cli.options import CliGroup, Options
from folkmoot.cli.server import member_config, member_options
from folkmoot.views.units import size

if TYPE_CHECKING:
    from folkmoot.cli.snapshot_save import Saved
    from folkmoot.core.snapshot.contents import Survey
    from folkmoot.core.storage.backup_file import Backup, Description

RESOURCE_COLUMNS = {
    "name": "name",
    "type": "type",
    "id": "id",
    "entries": "entries",
    "size": "size",
}
_decrypt_with = click.option(
    "--decrypt-with",
    default="",
    metavar="KEYRING",
    help="The keyring for an encrypted backup.  [default: storage.keyring]",
)


@click.group(cls=CliGroup)
def snapshot() -> None:
    """Save, look at or restore a backup: all of a cluster's state in one file."""


@snapshot.command()
@click.argument("file", type=click.Path(path_type=Path))
@click.option("--force", is_flag=True, help="Replace FILE if it is there.")
@click.option(
    "--data",
    "directory",
    type=click.Path(path_type=Path),
    metavar="DIR",
    help="Save from the data directory of a member that is stopped, not from the cluster.",
)
@machine_option
@click.option(
    "--before",
    type=Whole(min=1),
    metavar="INDEX",
    help="With --data: leave out the entry INDEX of the log, and all behind it.",
)
@click.option(
    "--without-type",
    "lost",
    multiple=True,
    metavar="TYPE",
    help="With --data: leave out the resources of a type whose machine is lost.",
)
@click.option(
    "--encrypt-for",
    metavar="PUBLIC_KEY",
    help="Encrypt it for a key of `folkmoot keyring show`.  [default: the server's, if it has one]",
)
@click.option(
    "--work-in",
    type=click.Path(path_type=Path, exists=True, file_okay=False),
    metavar="DIR",
    help="With --data: where the working copy is made, which may be plain.  [default: beside FILE; "
    "with --encrypt-for, on the disk of the data]",
)
@click.pass_obj
def save(
    options: Options,
    file: Path,
    force: bool,
    directory: Path | None,
    machines: tuple[str, ...],
    before: int | None,
    lost: tuple[str, ...],
    encrypt_for: str | None,
    work_in: Path | None,
) -> int:
    """Save a backup to FILE, while the cluster serves.

    Everything that was acknowledged before the command began is in it. FILE is complete, verified
    and durable, or not there, and only its owner can read it.

    With --data it is all that this one member has, and nothing in DIR changes. That is for when no
    majority can be started any more. Its log is applied as the server would, so give the server's
    own --config and --machine, too. What cannot be applied is left out, and told.
    """
    import anyio

    from folkmoot.cli.snapshot_save import save_online, saved_offline

    if directory is not None:
        kinds = [load_machine(text) for text in machines]
        with saved_offline(
            options,
            file,
            directory,
            kinds,
            force=force,
            before=before,
            lost=lost,
            encrypt_for=encrypt_for,
            work_in=work_in,
        ) as saved:
            pass
    elif before is not None or lost or work_in:
        name = "--without-type" if lost else "--work-in" if work_in else "--before"
        raise click.UsageError(f"{name} goes with --data: a cluster that serves is saved whole")
    else:
        saved = anyio.run(lambda: save_online(options, file, force=force, encrypt_for=encrypt_for))
    _show_saved(options, file, saved)
    return ExitCode.OK


def _show_saved(options: Options, file: Path, saved: Saved) -> None:
    data = saved.as_data()
    if options.out.is_terminal:
        text = (
            f"{file}: {size(data['size_bytes'])} up to index {data['index']}, "
            f"{data['resources']} resources, {data['entries']} entries"
        )
        if data["key"]:
            text += f", encrypted for key {data['key']}"
    else:
        text = f"{file}\t{data['index']}\t{data['size_bytes']}"
    options.applied = "yes"
    options.out.show(data, text)
    for left in saved.left_out:
        options.notice(f"left out: {left}")
    if saved.log_entries:
        options.notice(
            f"the last {saved.log_entries} entries are from this member's log; "
            "it cannot tell which of them a majority had"
        )


@snapshot.command()
@click.argument("file", type=click.Path(path_type=Path))
@_decrypt_with
@click.pass_obj
def inspect(options: Options, file: Path, decrypt_with: str) -> int:
    """Verify all of the backup FILE, and show what is in it.

    Each hash and each record is checked; damage is told with its offset, and exits with 74. In a
    pipe: one line for each field, then one for each resource ("resource", name, type, id, entries,
    bytes).
    """
    from folkmoot.cli.progress_bar import progress
    from folkmoot.cli.snapshot_restore import open_backup
    from folkmoot.core.snapshot.contents import survey

    backup = open_backup(file, decrypt_with or options.load().node.storage.keyring)
    with progress(options, "verifying", backup.size_bytes) as bar:
        bar.finish(backup.verify())
    description = backup.description()
    with progress(options, "counting", description.entries, "entries") as bar:
        found = bar.finish(survey(backup.source()))
    _show(options, backup, description, found)
    return ExitCode.OK


def _show(options: Options, backup: Backup, description: Description, found: Survey) -> None:
    table = backup.table
    fields = {
        "index": table.point.index,
        "term": table.point.term,
        "log_time": table.point.log_time,
        "cluster_id": table.cluster_id.hex(),
        "epoch": table.epoch,
        "size_bytes": backup.size_bytes,
        "files": len(table.files),
        "sessions": found.sessions,
        "saved_at": description.made_at,
        "saved_by": description.made_by,
    }
    rows: list[dict[str, Any]] = [
        {
            "name": one.name,
            "type": one.type_name,
            "id": one.id,
            "entries": one.entries,
            "size_bytes": one.size_bytes,
        }
        for one in found.resources.values()
    ]
    out = options.out
    if out.as_json:
        out.show({**fields, "resources": rows})
        return
    for label, value in fields.items():
        out.field(label, value)
    if out.is_terminal:
        shown = [{**row, "size": size(row["size_bytes"])} for row in rows]
        out.line("")
        right = ["id", "entries", "size"]
        out.table(shown, RESOURCE_COLUMNS, right=right, empty="There is no resource in it.")
    else:
        for row in rows:
            out.event(row, ["resource", *row.values()])


@snapshot.command()
@click.argument("file", type=click.Path(path_type=Path))
@member_options
@click.option(
    "--embedded",
    is_flag=True,
    help="For folkmoot.open(DIR), which needs no servers.",
)
@click.option(
    "--bump",
    type=Whole(min=1, max=1 << 48),
    metavar="N",
    help="How far indexes, so tokens, versions and ids, are moved up.  [default 1000000000]",
)
@_decrypt_with
@click.pass_obj
def restore(
    options: Options,
    file: Path,
    node_id: int | None,
    cluster: str | None,
    data_dir: str | None,
    members: tuple[str, ...],
    assignments: tuple[str, ...],
    address: str | None,
    machines: tuple[str, ...],
    embedded: bool,
    bump: int | None,
    decrypt_with: str,
) -> int:
    """Make the data directory of one member of a NEW cluster from the backup FILE.

    \b
    folkmoot snapshot restore FILE --config node-1.toml
    folkmoot snapshot restore FILE --embedded --data-dir data

    Run it once for each member, everywhere with the same FILE, the same members and the same
    --bump, and then start the servers. It takes a member's options as `folkmoot server` does.

    The new cluster gets an id of its own when all members have started, so members of the old one
    are refused. All sessions have ended,
    so locks are free. Tokens and versions are above all that the old cluster has handed out, as
    long as it took fewer than --bump entries after the backup was made. To restore the same backup
    again, when a cluster restored from it has served already, take twice the bump.
    """
    from folkmoot.cli.snapshot_restore import restore as restore_member
    from folkmoot.core.snapshot.new_cluster import BUMP

    config = member_config(
        options, node_id, cluster, data_dir, members, assignments, address, embedded=embedded
    )
    if config.join.addresses and not config.members:
        raise click.UsageError(
            "join.addresses is set and no members are listed, so each server would begin a cluster "
            "of its own. Give all of them the same --member options; or restore only one, without "
            "join.addresses, and let the others join it on empty directories"
        )
    kinds = [load_machine(text) for text in machines]
    made = restore_member(options, file, config, kinds, bump or BUMP, decrypt_with=decrypt_with)
    data = made.as_data()
    text = "\t".join(str(data[key]) for key in ("directory", "epoch", "index"))
    if options.out.is_terminal:
        text = (
            f"{data['directory']}: node {data['node_id']} of a new cluster, "
            f"epoch {data['epoch']}, {data['resources']} resources; "
            f"{data['sessions_ended']} sessions will have ended"
        )
    options.applied = "yes"
    options.out.show(data, text)
    return ExitCode.OK
