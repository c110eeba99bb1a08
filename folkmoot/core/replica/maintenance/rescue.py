"""Decides what the rescue folder preserves (server/storage/backups/rescue_folder.py).

Pure: no I/O, no clock, no randomness.
"""

from __future__ import annotations

from collections.abc import Set
from typing import ClassVar

from folkmoot.core import lazy_attrs
from folkmoot.core.budget.disk import DiskBudget
from folkmoot.core.diagnostics.trace import TraceEvent
from folkmoot.core.errors import StorageError
from folkmoot.core.replica.local_member import LocalMember
from folkmoot.core.replica.ports import StoragePort
from folkmoot.core.snapshot.jobs import KeepForRescue, KeepPast


@lazy_attrs.frozen
class RescueUnavailable(TraceEvent):
    """Warns that this member cannot preserve the state that resources had before they broke."""

    severity: ClassVar[str] = "warning"
    reason: str

    def __str__(self) -> str:
        return (
            f"this member cannot keep the earlier state of broken resources: {self.reason}. "
            "`folkmoot snapshot save --before` needs another member once the log is compacted"
        )


@lazy_attrs.frozen
class PastUnavailable(TraceEvent):
    """Warns that this member cannot keep the compacted log that restores past states."""

    severity: ClassVar[str] = "warning"
    reason: str

    def __str__(self) -> str:
        return (
            f"this member cannot keep its compacted log: {self.reason}. Until that is corrected, "
            "`folkmoot log replay` and `snapshot save --before` reach only the last compaction"
        )


class RescueKeeper:
    """Tells storage which files to keep after compaction, as long as the disk has space.

    Recently compacted log is kept for restoring past states. Files are also kept for restoring a
    broken resource (one whose state machine has failed) to its state before the failure.
    """

    def __init__(self, local: LocalMember, storage: StoragePort) -> None:
        self._member = local
        self._storage = storage
        self._covered: tuple[Set[int], bool, bool] | None = None
        """The inputs of the last `update`, or None before the first: the IDs of the broken
        resources, whether their rescue files were given up because the disk was low, and whether
        the members were still voting on a fault.
        """
        self._keeps_past: bool | None = None
        self._shrunk_at_bytes: int | None = None
        """The free space at which the past was last considered for shrinking."""

    def update_past(self, disk: DiskBudget, *, needs_space: bool) -> None:
        """Tell storage to keep, shrink or delete the compacted log. Call this before `update`.

        `needs_space` means that a compaction or a received snapshot did not fit.
        """
        if not self._member.is_persistent:
            return
        has_space = disk.shortage is None and not needs_space
        if has_space != self._keeps_past:
            if not has_space and self._storage.status().get("past_bytes"):
                self._member.trace(PastUnavailable("its disk is nearly full"))
            self._keeps_past = has_space
            self._storage.post(KeepPast(has_space), self._past_done)
        elif has_space and not disk.has_spare_space and disk.free_bytes != self._shrunk_at_bytes:
            self._shrunk_at_bytes = disk.free_bytes
            if self._storage.status().get("past_bytes"):
                self._storage.post(KeepPast(is_wanted=True), self._past_done)

    def expire_past(self, log_time: int) -> None:
        """Tell storage to drop what precedes `log_time`. Call this after `update_past`."""
        self._storage.post(KeepPast(bool(self._keeps_past), log_time), self._past_done)

    def _past_done(self, error: StorageError | None) -> None:
        if error is not None:
            self._member.trace(PastUnavailable(str(error)))

    def update(self, committed: int, *, is_disk_low: bool, is_voting: bool) -> None:
        """Update the rescue folder if the broken resources or the disk's state have changed.

        Call this before posting a compaction, which deletes the files to preserve. The folder is
        also updated when a vote on a fault ends, because a rescue needs the log up to the verdict.
        """
        broken = self._member.multiplexer.directory.broken
        is_dropping = is_disk_low and bool(broken)
        is_voting = is_voting and bool(broken)
        if self._covered == (broken.keys(), is_dropping, is_voting):
            return
        is_first, self._covered = self._covered is None, (set(broken), is_dropping, is_voting)
        if is_first and not broken and not self._storage.status().get("rescue_bytes"):
            return
        indexes = [one.fault.index for one in broken.values() if one.fault is not None]
        if is_dropping:
            self._member.trace(RescueUnavailable("its disk is low"))
        self._storage.post(KeepForRescue([] if is_dropping else indexes, committed), self._done)

    def _done(self, error: StorageError | None) -> None:
        if error is not None:
            self._member.trace(RescueUnavailable(str(error)))
