"""The results that a queue keeps or has promised to keep, and the requests that wait for them.

Pure: no I/O, no clock, no randomness.

A job that is put with `keep_result` reserves its place here at once, so that its acknowledgement
never has to be refused. The record is deleted `keep_ms` after the job has left the queue.

For compaction, one log item owns each record. At first that is a part of the `put`, or of the
duplicate that last raised `keep_ms`. The acknowledgement then takes over, with the result. A job
can also be deleted where no entry can be retained, as when it expires. Its record therefore keeps
its owner, and the snapshot's remainder stores how and when the job ended.
"""

from __future__ import annotations

from collections.abc import MutableMapping
from typing import Any

from folkmoot.core import lazy_attrs
from folkmoot.core.errors import LimitExceeded
from folkmoot.core.protocol.codec import pack_checked, unpack
from folkmoot.core.state.machine import ITEM_BYTES, Context, RestoreContext
from folkmoot.core.util.sharded_dict import PLAIN_MAX, sharded
from folkmoot.primitives.base.waiting_machine import WaitList

RESULTS_LEVEL = 10
"""The feature level that adds job results and `join()`."""
RESULTS_MAX = 100_000
"""The most kept and reserved results of a queue, unless its `size` is greater."""
RESULT_BYTES_MAX = 256 << 20
"""The total size of kept results from which a queue refuses jobs that would add another."""
RESULT = "result "
"""Precedes a job's ID in the key of the deadline at which its result is deleted."""
FINISHED = "finished"
"""The name under which compaction keeps an acknowledgement.

Its arguments are the job's ID, `keep_ms`, and the fields of the outcome.
"""
ALL_JOBS = 0
"""What `join()` waits for, in place of a job's ID."""

Outcome = tuple[str, bytes | None, str]
"""How a job ended: a cause, the encoded result, and the reason why there is none.

The cause is "returned" if there is a result. The others are those of `NoResult`.
"""
NOT_KEPT: Outcome = ("not_kept", None, "")
NOT_SET: Outcome = ("not_set", None, "")


@lazy_attrs.define
class KeptResult:
    """The record of one job that was put with `keep_result`."""

    keep_ms: int
    owner: tuple[int, int]
    """The log index and ordinal of the item from which the record is restored."""
    outcome: Outcome | None = None
    """None while the job is in the queue, even as a dead letter."""


class KeptResults:
    """The records of a queue's results, by job ID.

    - A record has a deadline exactly if it has an outcome.
    - `_deleted` has the jobs whose outcome was not set by an acknowledgement.
    """

    def __init__(self) -> None:
        self.by_job: MutableMapping[int, KeptResult] = {}
        self._deleted: dict[int, tuple[str, int]] = {}
        """For each deleted job, the cause and the log time at which its record is deleted too."""
        self._size_bytes = 0
        self._left_out = 0
        """In a draft, the number of omitted records."""

    @property
    def stored_bytes(self) -> int:
        """The size of the results, with a fixed overhead for each record."""
        return self._size_bytes + ITEM_BYTES * len(self.by_job)

    def check_room(self, size: int) -> None:
        """Raise LimitExceeded unless a queue of this `size` can reserve another result."""
        if (count := len(self.by_job) + self._left_out) >= max(size, RESULTS_MAX):
            raise LimitExceeded(
                f"the queue keeps or awaits {count} results: try again when some have expired, "
                f"pass a shorter keep_result, or raise the queue's size above {count}"
            )
        if self._size_bytes >= RESULT_BYTES_MAX:
            raise LimitExceeded(
                f"the queue keeps {self._size_bytes} bytes of results: try again when some have "
                "expired, pass a shorter keep_result, or return smaller results"
            )

    def keep_ms(self, job: int) -> int:
        """Return how long a job's result is kept, or 0 if it is not."""
        return kept.keep_ms if (kept := self.by_job.get(job)) else 0

    def reserve(self, context: Context, job: int, keep_ms: int, ordinal: int) -> None:
        """Add or replace the record of an unfinished job. The current entry must own `ordinal`."""
        if earlier := self.by_job.get(job):
            context.supersede(*earlier.owner)
        self._store(job, KeptResult(keep_ms, (context.index, ordinal)))

    def finish(self, context: Context, job: int, outcome: Outcome) -> None:
        """Store an acknowledged job's outcome in the current entry."""
        kept = self.by_job[job]
        context.supersede(*kept.owner)
        context.retain()
        context.restate(FINISHED, job, kept.keep_ms, *outcome)
        self.restore_finished(context, job, kept.keep_ms, outcome)

    def note_deletion(self, context: Context, job: int, cause: str) -> None:
        """Store why a job was deleted without an acknowledgement."""
        self._deleted[job] = cause, context.time + self.by_job[job].keep_ms
        self._apply_deletion(context, job)

    def forget(self, context: Context, job: int) -> None:
        """Delete a record whose deadline has come."""
        kept = self.by_job.pop(job)
        self._size_bytes -= _size_of(kept.outcome)
        self._deleted.pop(job, None)
        context.supersede(*kept.owner)

    def draft(self, jobs: list[int]) -> KeptResults:
        """Return a copy that has the records of some running jobs, and only counts the others."""
        copy = KeptResults()
        for job in filter(self.by_job.__contains__, jobs):
            copy.by_job[job] = KeptResult(self.by_job[job].keep_ms, self.by_job[job].owner)
        copy._size_bytes, copy._left_out = self._size_bytes, len(self.by_job) - len(copy.by_job)
        return copy

    def snapshot(self) -> list[object]:
        """Return all records in ID order, for comparisons between servers."""
        records = ((job, self.by_job[job]) for job in sorted(self.by_job))
        return [[job, one.keep_ms, *one.owner, *(one.outcome or ())] for job, one in records]

    def remainder(self) -> bytes:
        """Return what no log entry stores, already encoded because it can be long."""
        return pack_checked([[*self._deleted], [*self._deleted.values()]]) if self._deleted else b""

    def restore_remainder(self, data: bytes) -> None:
        """Restore the result of `remainder`."""
        jobs, endings = unpack(data) if data else ((), ())
        self._deleted = dict(zip(jobs, map(tuple, endings), strict=True))

    def restore_reserved(
        self, context: RestoreContext, job: int, keep_ms: int, ordinal: int
    ) -> None:
        """Restore a record from the entry that called `reserve`."""
        self._store(job, KeptResult(keep_ms, (context.index, ordinal)))
        if job in self._deleted:
            self._apply_deletion(context, job)

    def restore_finished(
        self, context: Context | RestoreContext, job: int, keep_ms: int, outcome: Outcome
    ) -> None:
        """Build a record from the entry that acknowledges its job."""
        self._store(job, KeptResult(keep_ms, (context.index, 0), outcome))
        self._size_bytes += _size_of(outcome)
        context.set_deadline(f"{RESULT}{job}", context.time + keep_ms)

    def _apply_deletion(self, context: Context | RestoreContext, job: int) -> None:
        cause, kept_until = self._deleted[job]
        self.by_job[job].outcome = cause, None, ""
        context.set_deadline(f"{RESULT}{job}", kept_until)

    def _store(self, job: int, kept: KeptResult) -> None:
        self.by_job[job] = kept
        if len(self.by_job) == PLAIN_MAX:
            self.by_job = sharded(self.by_job)


def _size_of(outcome: Outcome | None) -> int:
    return 0 if outcome is None else len(outcome[1] or b"") + len(outcome[2])


class JobWaits(WaitList[int]):
    """The requests that wait for the end of a job, each with that job's ID or ALL_JOBS.

    - `by_job` indexes exactly the keys of `all`, in order of arrival.
    """

    __slots__ = ("by_job",)

    def __init__(self) -> None:
        super().__init__()
        self.by_job: dict[int, dict[tuple[int, int], None]] = {}

    def add(self, session: int, request: int, wanted: int) -> None:
        """Add a request."""
        super().add(session, request, wanted)
        self.by_job.setdefault(wanted, {})[session, request] = None

    def remove(self, session: int, request: int) -> int | None:
        """Remove a request and return what it waited for, or None if it was not waiting."""
        if (job := super().remove(session, request)) is not None:
            del self.by_job[job][session, request]
            if not self.by_job[job]:
                del self.by_job[job]
        return job

    def rows(self) -> list[Any]:
        """Return the arguments of `add` for each request."""
        return [[*key, job] for key, job in self.all.items()]
