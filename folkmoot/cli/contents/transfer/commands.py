"""`export` and `import`: copy data between a cluster and a file."""

from __future__ import annotations

import os
from datetime import datetime
from pathlib import Path
from typing import TYPE_CHECKING

import click

from folkmoot.cli.common.argument_types import NAME, DataDirectory, moment
from folkmoot.cli.common.data_options import codec_option, kind_option, with_adapter
from folkmoot.cli.common.exits import ExitCode
from folkmoot.cli.common.machines import load_machines, machine_option
from folkmoot.cli.common.options import CliCommand, Options
from folkmoot.core.errors import UsageError

if TYPE_CHECKING:
    from folkmoot.api.cluster import Cluster
    from folkmoot.cli.contents.adapter_base import Adapter
    from folkmoot.cli.contents.transfer.export_format import Section
    from folkmoot.cli.contents.transfer.importing import Import

FORMATS = ("json", "toml", "yaml", "env", "etcd", "consul")
"""The readers of `readers/formats.py`, repeated so that --help imports no parser."""


@click.command(cls=CliCommand)
@click.option(
    "--prefix",
    "prefixes",
    multiple=True,
    type=NAME,
    metavar="TEXT",
    help="Export resources whose names have this prefix. Can be repeated.",
)
@click.option("--all", "everything", is_flag=True, help="Export every resource that you can read.")
@click.option(
    "-o",
    "--output",
    default="-",
    type=click.Path(dir_okay=False, allow_dash=True, readable=False),
    help="Write to this file, replacing it only on success.  [default: standard output]",
)
@click.option(
    "--before",
    callback=moment,
    metavar="INDEX|TIME",
    help="Read the state before this log index, or a time such as 2026-12-24T03:00:11.",
)
@click.option(
    "--data",
    "directory",
    type=DataDirectory(),
    metavar="DIR",
    help="With --before: a server's data directory.  [default: that of a shared:// URL, then "
    "data_dir]",
)
@click.option(
    "--backup",
    type=click.Path(path_type=Path),
    metavar="FILE",
    help="Read a file from `snapshot save` instead of the cluster.",
)
@click.option(
    "--decrypt-with",
    default="",
    metavar="KEYRING",
    help="The keyring for an encrypted backup.  [default: storage.keyring]",
)
@machine_option
@click.argument("names", metavar="[NAME]...", type=NAME, nargs=-1)
@click.pass_obj
def export(
    options: Options,
    prefixes: tuple[str, ...],
    everything: bool,
    output: str,
    before: int | datetime | None,
    directory: Path | None,
    backup: Path | None,
    decrypt_with: str,
    machines: tuple[str, ...],
    names: tuple[str, ...],
) -> int:
    """Write data primitives as JSON Lines, with their codecs, settings and TTLs.

    \b
    folkmoot export flags limits -o config.jsonl
    folkmoot export --prefix shop/ | gzip > shop.jsonl.gz

    Queues, topics, coordination primitives, custom machines and session-owned keys are skipped
    and reported. Each resource is read into memory at one revision, which uses one watch. In a
    resource with expiring or owned keys, a key that is both written and removed during the export
    can be missing. For one revision of all resources, export a backup from `snapshot save`.

    A new output file has mode 0600. --prefix and --all see only the resources that you may read.

    Queues and topics are skipped because their IDs and cursors are tied to the cluster's log.
    Skipped resources are listed in the file and on standard error, and naming one is an error.

    To undo a deletion, find its index with `folkmoot explain NAME`, and run:

    \b
    folkmoot export NAME --before INDEX -o undo.jsonl
    folkmoot import undo.jsonl --missing

    --before and --backup read files without changing them, and contact no server. The server may be
    running. Pass its --config and --machine options. They need as much memory as the server, plus a
    copy of its files. If INDEX is part of a transaction, the export precedes all of it. ID
    generators are skipped, because they would issue IDs again. An export is never encrypted.
    """
    if not (names or prefixes or everything):
        raise click.UsageError("name the resources to export, or pass --prefix or --all")
    if before == 0:
        raise click.UsageError("--before 0: indexes start at 1; pass the one that `explain` shows")
    if directory is not None and before is None:
        raise click.UsageError("--data requires --before: pass the index that `explain` shows")
    if backup is not None and before is not None:
        raise click.UsageError("a backup holds only one state: pass either --backup or --before")
    if backup is not None and output != "-" and _is_same_file(backup, output):
        raise click.UsageError(f"-o {output} would replace the backup: choose another file")
    if backup is not None or before is not None:
        from folkmoot.cli.common.past import backup_state, past_cluster, past_state

        kinds = load_machines(options, machines)
        if backup is not None:
            state = backup_state(options, backup, kinds, decrypt_with)
        else:
            directory = directory or _own_directory(options)
            state = past_state(options, directory, kinds, before, with_events=False, exclusive=True)
        options.past = past_cluster(state)
    return _export(options, names, ("",) if everything else prefixes, output)


def _is_same_file(path: Path, other: str) -> bool:
    try:
        return path.samefile(other)
    except OSError:
        return False


def _own_directory(options: Options) -> Path:
    """Return the data directory that the URL or the configuration names."""
    from folkmoot.client.url import shared_path

    if root := shared_path(options.url):
        return Path(root)
    if configured := options.load().node.data_dir:
        options.notice(f"reading {configured}, the configured data_dir")
        return Path(configured)
    raise click.UsageError(
        "--before reads a server's files: run this on a server, and pass its --config or its data "
        "directory as --data DIR"
    )


def _export(
    options: Options, names: tuple[str, ...], prefixes: tuple[str, ...], output: str
) -> int:
    from folkmoot.cli.common.connect import with_cluster
    from folkmoot.cli.common.progress_bar import progress
    from folkmoot.cli.common.slow_reader import unblocked
    from folkmoot.cli.contents.transfer.export import Export, open_output, select

    is_past = options.past is not None

    async def use(cluster: Cluster) -> int:
        resources = await select(cluster, names, prefixes, options.timeout, is_past=is_past)
        with (
            open_output(output, options.out.file) as file,
            progress(options, "exporting", 0, "entries") as bar,
        ):
            async with unblocked(file) as stream:  # -o may name a pipe
                job = Export(stream, bar.update)
                await job.write(
                    cluster, resources, options.timeout, is_past=is_past, prefixes=prefixes
                )
        for one in job.skipped:
            options.notice(f"skipped {one['skipped']}: {one['reason']}")
        if output != "-":
            _summarize(options, job.sections, skipped=job.skipped)
        return ExitCode.OK

    return with_cluster(options, use, is_bulk=True)


@click.command("import", cls=CliCommand)
@click.option(
    "--into",
    type=NAME,
    metavar="NAME",
    help="The map for a plain file, or a new name for an export's only resource.",
)
@click.option(
    "--format",
    "format_",
    type=click.Choice(FORMATS),
    help="The format of a plain file.  [default: by its name]",
)
@click.option("--replace", is_flag=True, help="Also delete the entries that the file lacks.")
@click.option("--missing", is_flag=True, help="Only add absent entries, and overwrite nothing.")
@kind_option
@codec_option
@click.option("--tagged", is_flag=True, help='Read tags such as {"$bytes": ...} in a plain file.')
@click.option("--any-type", is_flag=True, help="Let a plain file change the types of values.")
@click.option("--dry-run", is_flag=True, help="Validate and list the contents without writing.")
@click.argument("file", type=click.Path(exists=True, dir_okay=False, allow_dash=True))
@click.pass_obj
def import_(
    options: Options,
    into: str | None,
    format_: str | None,
    replace: bool,
    missing: bool,
    kind: str | None,
    codec: str | None,
    tagged: bool,
    any_type: bool,
    dry_run: bool,
    file: str,
) -> int:
    """Load an export, or a plain file into a map. A FILE of "-" reads standard input.

    \b
    folkmoot import config.jsonl.gz --dry-run
    folkmoot import flags.yaml --into flags --replace
    etcdctl get --prefix app/ -w json | folkmoot import - --into app --format etcd

    The whole file is validated before anything is written. Keys in the file are overwritten, and
    other keys are kept unless you pass --replace. Lists, values and counters are replaced, and ID
    generators only move forward. If an import is interrupted, run it again.

    Files are UTF-8, UTF-16 or UTF-32, and may be compressed with gzip. A BOM, CRLF and blank lines
    make no difference. A YAML or .env file is read into memory and is limited to 64 MiB, after
    decompression and expansion. A TOML file is limited to 2 MiB, and a key to 1,000 dotted parts.
    A value that far exceeds limits.value_bytes_max is refused before it has been parsed in full.

    \b
    Formats of plain files, and the names that select them:
      json    .json, and other text that starts with {. Values stay as written.
      toml    .toml. Dates become ISO 8601 strings.
      yaml    .yaml, .yml. One document, with aliases and <<, but no custom
              tags. Keys and dates are strings, as written, and 1.10 is a
              number. Quote values on which YAML 1.1 and 1.2 disagree, such as
              no, on, 010, 1e3 and 22:22.
      env     .env, *.env, .env.*. Strings, in python-dotenv's syntax. ${NAME}
              expands to the value from an earlier line, never from the
              environment, and any other ${ is rejected. $NAME and values in
              single quotes are text.
      etcd,   Strings, or bytes if they are not UTF-8. Leases and flags are
      consul  dropped, with a notice. Consul's /v1/kv/?recurse works too.

    Any other file needs --format. So do standard input that is not JSON, an etcd dump, and a list
    with --kind multi_map, where each item becomes a value.

    The type check requires an existing key to keep its top-level type, unless it is null. Integers
    and floats are one type. A new key is compared with a sample of eight stored keys that the file
    lacks, so not at all with --replace. It may have any type, unless all eight have the same one. A
    string that spells a boolean or number is rejected if the sample has that type and no strings.
    If the sample is three or more objects with identical fields, a value must have those fields.

    --replace does not delete the entries that sessions and leases own, or their ancestors in a
    tree. If the file has such a key, its value is overwritten, and it stays owned. --replace
    refuses a plain file without entries; use `folkmoot clear`, which also deletes owned entries.
    With --dry-run, it counts the entries that it would remove. A key that another client adds
    meanwhile may remain. It is not atomic, and --json reports "atomic": false, if the change
    exceeds one request or the limit on watch events, if a tree loses nodes, if a set or multimap
    loses about 100 entries or more, if the entries have 100 or more different expiries, or if one
    of the file's keys is owned. It then prints a notice, writes the entries first and deletes the
    others afterwards.

    --replace changes only the file's resources, and an export omits empty ones. After `export
    --all` or `--prefix`, it therefore names the matching data resources that the file lacks, which
    --json lists as not_in_file.

    --missing keeps every existing key, even one that is written during the import, and reports how
    many entries it added. It fills a list only if that is empty or holds the start of the file's
    values, sets a counter only if that does not exist, and skips ID generators. It does not check
    the types and sizes of the values that it skips.

    Validation rejects truncated exports, duplicate keys, oversized values, and existing resources
    of another type, codec or bounds. --dry-run does not test write permissions or quotas.

    Entries get new versions. A TTL starts again with the time that remained at export, and
    expires_at is unchanged. A list of more than half of limits.frame_bytes_max is replaced in
    several steps. Advancing an ID generator by more than 2^32 needs the admin permission.

    Exports, JSON objects and dumps are streamed. Entries are staged, unencrypted, in a temporary
    file in TMPDIR.
    """
    from folkmoot.cli.common.progress_bar import progress
    from folkmoot.cli.contents.transfer.export_format import HEADER
    from folkmoot.cli.contents.transfer.importing import Import, plain_section
    from folkmoot.cli.contents.transfer.readers.formats import read_members
    from folkmoot.cli.contents.transfer.readers.limit import ValueLimit
    from folkmoot.cli.contents.transfer.readers.source import Source
    from folkmoot.cli.contents.transfer.spool import open_spool

    if replace and missing:
        raise click.UsageError("--missing keeps the entries that --replace deletes: pass only one")
    targets: list[Section] = []

    async def find_target(target: Adapter) -> None:
        targets.append(await plain_section(target, codec))

    # The file is read with no session open, because a slow pipe would let one expire.
    with open_spool() as spool, click.open_file(file, "rb") as stream:
        job = Import(spool, options.notice, replaces=replace, overwrites=not missing)
        with progress(options, "validating", 0 if file == "-" else os.path.getsize(file)) as bar:
            source = Source(stream, bar.update, ValueLimit(lambda: _value_bytes_max(options)))
            if not (head := source.peek(256)):
                raise UsageError("the input is empty: check the command that produced it")
            if HEADER.match(head):
                if kind or codec or format_:
                    raise UsageError(
                        "an export names its format, types and codecs: omit --format, --kind and "
                        "--codec"
                    )
                job.read_export(source)
                if into is not None:
                    job.rename(into)
            elif into is None:
                raise UsageError(
                    f"line {source.line}: this is not the start of an export: to load a plain "
                    "file into a map, pass --into NAME"
                )
            elif code := with_adapter(options, into, kind, find_target):
                return code
            else:
                source.limit.splits_lists = targets[0].adapter.type_name == "multi_map"
                members = read_members(source, file, format_, options.notice)
                job.read_object(targets[0], members, splits_lists=bool(format_), is_tagged=tagged)
        return _apply(options, job, dry_run, missing, checks_types=bool(targets) and not any_type)


def _value_bytes_max(options: Options) -> int:
    from folkmoot.cli.common.connect import with_cluster

    found: list[int] = []

    async def use(cluster: Cluster) -> int:
        found.append(cluster.client.limits.value_bytes_max)
        return ExitCode.OK

    if code := with_cluster(options, use):
        raise click.exceptions.Exit(code)  # a signal has stopped the command
    return found[0]


def _apply(
    options: Options, job: Import, dry_run: bool, missing: bool, *, checks_types: bool
) -> int:
    from folkmoot.cli.common.connect import with_cluster
    from folkmoot.cli.common.progress_bar import progress

    async def use(cluster: Cluster) -> int:
        await job.check(cluster, options.timeout)
        lacking = await job.lacking(cluster, options.timeout)
        if checks_types:
            await job.check_types(cluster, options.timeout)
        if dry_run:
            await job.count_surplus(cluster, options.timeout)
            if missing:
                await job.add_missing(cluster, options.timeout, lambda _: None, dry_run=True)
            options.notice("dry run: the file is valid, and nothing was written")
        else:
            try:
                with progress(options, "importing", job.count, "entries") as bar:
                    if missing:
                        await job.add_missing(cluster, options.timeout, bar.update, dry_run=False)
                    else:
                        await job.write(cluster, options.timeout, bar.update)
            except BaseException:
                options.applied = "maybe" if job.has_written else "no"
                options.notice("the import is incomplete; it is safe to run it again")
                raise
            options.applied = "yes"
        for name in lacking:
            options.notice(
                f"{name!r} is not in the file, and keeps its contents. If you want to delete it, "
                f"run `{options.command('resource', 'delete', name)}`"
            )
        more = {"not_in_file": lacking} if lacking else {}
        _summarize(options, job.sections, dry_run=dry_run, **more)
        return ExitCode.OK

    return with_cluster(options, use, is_bulk=True)


def _summarize(options: Options, sections: list[Section], **more: object) -> None:
    rows = [section.summary() for section in sections]
    if options.json:
        options.out.show({"resources": rows, **more})
    else:
        columns = {"name": "name", "type": "type", "entries": "entries"}
        columns |= {one: one for one in ("removed", "added") if any(one in row for row in rows)}
        right = [*columns][2:]
        options.out.table(rows, columns, right=right, empty="There are no data primitives.")
