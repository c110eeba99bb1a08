"""What `snapshot restore` and `recover` share: the option --after, and their warnings."""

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


def index_after(options: Options, after: Path | int | None, *keyrings: str) -> int:
    """Return the log index that --after stands for, or 0 without that option."""
    from folkmoot.core.storage.keyring import Keyring
    from folkmoot.offline.replaced import last_index

    if not isinstance(after, Path):
        return after or 0
    keys = [key for path in keyrings for key in Keyring.load(path).keys]
    return last_index(options, after, Keyring(keys, next(filter(None, keyrings), "")))


def warn_of_consequences(
    options: Options, state: Multiplexer, after: int, bump: int | None, *, url: str, retry: str
) -> dict[str, Any]:
    """Print the warnings about a new cluster with this state, and return them as JSON fields.

    `url` is the new cluster's, and `retry` tells the operator how to repeat the command.
    """
    from folkmoot.offline.consequences import describe_repeats, exceeded_limits, repeatable_work

    options.url = url  # FOLKMOOT_URL may name the live cluster of which this is a copy
    work = repeatable_work(state)
    warnings = [*describe_repeats(work, options.command), *exceeded_limits(state)]
    if not (after or bump):
        warnings.append(
            "if another restore or recovery has served clients since this data was written, the "
            "new cluster can issue the same IDs again, and lower fencing tokens. In that case, do "
            f"not start it: {retry} with --after and a data directory of that cluster, or its last "
            "log index"
        )
    elif 0 < after < state.index:
        warnings.append(
            f"--after has no effect, because its index {after} is below this data's "
            f"{state.index}: check that it names the last cluster that served clients"
        )
    for warning in warnings:
        options.notice(warning)
    return {"after": after or None, "can_repeat": work, "warnings": warnings}
