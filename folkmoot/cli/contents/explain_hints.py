"""The commands that `explain` suggests, for earlier events and for undoing a deletion."""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from typing import TYPE_CHECKING

from folkmoot.cli.contents.adapters import ADAPTERS
from folkmoot.client.explanation import Explanation, clock
from folkmoot.client.url import shared_path
from folkmoot.core.diagnostics.audit import BULK_DELETION

if TYPE_CHECKING:
    from folkmoot.cli.common.options import Options


def hints(options: Options, found: Explanation) -> Iterator[str]:
    """Yield the notices that accompany a resource's history."""
    if found.since and options.past is None:
        directory = shared_path(options.url) or options.load().node.data_dir
        words = ["log", "replay", str(directory or "DIR"), "explain", found.name]
        if options.config:
            words = ["--config", options.config, *words]
        yield (
            f"this server knows events since {clock(found.since)}: for earlier ones, run "
            f"`folkmoot {shlex.join(words)}`"
            + ("" if directory else " on a server, with its data directory in place of DIR")
        )
    has_deletion = any(one.what == BULK_DELETION for one in found.happenings)
    if has_deletion and (found.type is None or found.type in ADAPTERS):
        yield "`folkmoot export --help` shows how to undo a deletion, given its index"
