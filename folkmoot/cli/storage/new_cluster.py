"""What `snapshot restore` and `recover` share: --after or --no-successor, and their warnings."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from folkmoot.cli.common.argument_types import DataDirectory, Whole
from folkmoot.cli.common.options import Options

if TYPE_CHECKING:
    from folkmoot.core.state.multiplexer import Multiplexer

_INDEX_MAX = 1 << 56


def _directory_or_index(
    context: click.Context, parameter: click.Parameter, text: str | None
) -> Path | int | None:
    if text is None:
        return None
    directory: Path = DataDirectory().convert(text, parameter, context)
    if not text.isdecimal():
        if not (text and directory.is_dir()):
            raise click.BadParameter(f"{text!r} is neither a directory nor a log index.")
        return directory
    if directory.is_dir():
        raise click.BadParameter(f"write ./{text} for the directory, or 0{text} for the log index.")
    return int(Whole(min=1, max=_INDEX_MAX).convert(int(text), parameter, context))


after_option = click.option(
    "--after",
    callback=_directory_or_index,
    metavar="DIR|INDEX",
    help="A data directory of the cluster being replaced, or its last log index. The bump is added "
    "to that index if it is higher than the data's own.",
)
no_successor_option = click.option(
    "--no-successor",
    is_flag=True,
    help="Instead of --after: this is a copy, or no restore or recovery has served clients since "
    "this data was written.",
)


def check_succession(after: Path | int | None, *, no_successor: bool) -> None:
    """Raise UsageError unless exactly one option says what has happened since the data's time."""
    if after is not None and no_successor:
        raise click.UsageError("pass either --after or --no-successor")
    if after is None and not no_successor:
        raise click.UsageError(
            "the new cluster could issue fencing tokens and IDs again. Pass --after with a data "
            "directory of the last cluster that served clients, its last log index or a recent "
            "fencing token. For a copy, or if no restore or recovery has served clients since "
            "this data was written, pass --no-successor"
        )


def index_after(options: Options, after: Path | int | None, *keyrings: str) -> int:
    """Return the log index that --after stands for, or 0 without that option."""
    from folkmoot.server.offline.replaced import last_index
    from folkmoot.server.storage.keyring import Keyring

    if not isinstance(after, Path):
        return after or 0
    keys = [key for path in keyrings for key in Keyring.load(path).keys]
    return last_index(options, after, Keyring(keys, next(filter(None, keyrings), "")))


def warn_of_consequences(
    options: Options, state: Multiplexer, after: int, *, url: str
) -> dict[str, Any]:
    """Print the warnings about a new cluster with this state, and return them as JSON fields.

    `url` is the new cluster's.
    """
    from folkmoot.server.offline.consequences import (
        describe_repeats,
        exceeded_limits,
        repeatable_work,
    )

    options.url = url  # FOLKMOOT_URL may name the live cluster of which this is a copy
    work = repeatable_work(state)
    warnings = [*describe_repeats(work, options.command), *exceeded_limits(state)]
    if 0 < after < state.index:
        warnings.append(
            f"--after has no effect, because its index {after} is below this data's "
            f"{state.index}: check that it names the last cluster that served clients"
        )
    for warning in warnings:
        options.notice(warning)
    return {"after": after or None, "can_repeat": work, "warnings": warnings}
