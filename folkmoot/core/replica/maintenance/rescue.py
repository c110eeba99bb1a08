"""Decides which failures the rescue folder covers (core/storage/rescue_folder.py).

Pure: no I/O, no clock, no randomness.
"""

from __future__ import annotations

from collections.abc import Set
from typing import ClassVar

from folkmoot.core import lazy_attrs
from folkmoot.core.diagnostics.trace import TraceEvent
from folkmoot.core.errors import StorageError
from folkmoot.core.replica.local_member import LocalMember
from folkmoot.core.replica.ports import StoragePort
from folkmoot.core.snapshot.jobs import KeepForRescue


@lazy_attrs.frozen
class RescueUnavailable(TraceEvent):
    """This member does not preserve the earlier state of its broken resources."""

    severity: ClassVar[str] = "warning"
    reason: str

    def __str__(self) -> str:
        return (
            f"this member cannot keep the earlier state of broken resources: {self.reason}. "
            "`folkmoot snapshot save --before` needs another member once the log is compacted"
        )


class RescueKeeper:
    """Keeps the files for every broken resource, unless the disk is low."""

    def __init__(self, local: LocalMember, storage: StoragePort) -> None:
        self._local = local
        self._storage = storage
        self._covered: tuple[Set[int], bool] | None = None
        """The broken resources and whether the disk was low, when the last job was posted."""

    def update(self, committed: int, *, is_disk_low: bool) -> None:
        """Post a job if anything has changed. Call this before posting a compaction."""
        broken = self._local.multiplexer.directory.broken
        is_dropping = is_disk_low and bool(broken)
        if self._covered == (broken.keys(), is_dropping):
            return
        is_first, self._covered = self._covered is None, (set(broken), is_dropping)
        if is_first and not broken and not self._storage.status().get("rescue_bytes"):
            return
        indexes = [one.fault.index for one in broken.values() if one.fault is not None]
        if is_dropping:
            self._local.trace(RescueUnavailable("its disk is low"))
        self._storage.post(KeepForRescue([] if is_dropping else indexes, committed), self._done)

    def _done(self, error: StorageError | None) -> None:
        if error is not None:
            self._local.trace(RescueUnavailable(str(error)))
