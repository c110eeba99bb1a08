"""The damage that a running server has found in its own files.

The state is in memory, so the server can continue although its next start would fail. It reports
the damage meanwhile, so that an operator can save the data or replace the member.
"""

from __future__ import annotations

import os
from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager

from folkmoot.core.errors import StorageCorrupt
from folkmoot.runtime.loggers import server as log

COMPACTION = "compaction"
"""Stands for a file name when a compaction has failed on any of the files that it reads."""


class Damage:
    """The known damage of one data directory, by file. Safe in any thread."""

    def __init__(self, root: str) -> None:
        self._root = root
        self._found: dict[str, str] = {}
        self._logged: set[str] = set()

    @contextmanager
    def reading(self, name: str) -> Iterator[None]:
        """Record a StorageCorrupt from the block as damage to the file, and let it propagate.

        The record omits the error's remedy, which is meant for a stopped server, and the
        directory's path, which only administrators may see.
        """
        try:
            yield
        except StorageCorrupt as error:
            text = Exception.__str__(error).replace(f"{self._root}{os.sep}", "")
            self._found[name] = text.partition("; ")[0]
            raise

    def clear(self, name: str) -> None:
        """Record that a file has been read without error."""
        self._logged.discard(self._found.pop(name, ""))

    def describe(self, in_use: Collection[str], changed: Mapping[str, str]) -> list[str]:
        """List the damage to the snapshot files `in_use`, and any that prevents compaction.

        `changed` says which files another program has removed, replaced or overwritten. Damage that
        is listed for the first time is also logged.
        """
        found = {name: f"{name} was {how}" for name, how in changed.items()} | self._found
        texts = {text for name, text in found.items() if name in in_use or name == COMPACTION}
        for text in texts:
            self._log(text)
        return sorted(texts)

    def _log(self, text: str) -> None:
        if text not in self._logged:
            self._logged.add(text)
            log.error(
                "%s is damaged: %s. The server continues from memory, but could not start again: "
                "run `folkmoot doctor` for the remedy before you stop it",
                *(self._root, text),
            )
