"""The in-memory view of the log: terms, batch boundaries and a cache of recent batches.

Pure: no I/O, no clock, no randomness. Nothing here is durable. For older batches, the view keeps
only the last index, term and log time, and their contents must be read from storage.

Batches are never split or merged. Raft therefore compares, acknowledges, commits and truncates only
at a *boundary*, which is the last index of a batch, or `start_index`.

    compacted                 metadata only                   in memory
    .................... | [=====][==][=====][===][=====] ... [==][====][=]
             start_index ^   ^ first_index            cached batches   last_index ^

The snapshot covers all compacted entries. It may extend past `start_index`, because the storage
keeps some batches for lagging followers.

Source: §3.5 (log matching); §5.1 (keeping the index and term of the last compacted entry).
"""

from __future__ import annotations

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Iterable

from folkmoot.core.protocol.batch import FLAG_CONFIGURATION, Batch

CACHE_BYTES = 32 << 20
BATCH_OVERHEAD_BYTES = 256
"""The memory that a cached batch uses beyond its data. It dominates for small writes."""
_DROPPED = Batch(0, 0, 0, 0, 0, b"")

TAIL_BATCHES_MAX = 512
"""The most batches that `is_tail_within` looks at."""


class LogView:
    """Metadata of all batches after `start_index`, and the contents of the most recent ones.

    - Indexes above `start_index` are contiguous (bug E8). Terms and log times never decrease.
    - The cache is a suffix of the log. Except after a restart, it includes every unapplied batch,
      so a server rarely reads back what it has just written.
    - `term_at(start_index)` is known, so the last compacted entry can still be matched.
    """

    __slots__ = (
        "_cache",
        "_cache_bytes",
        "_cache_first",
        "_cache_limit",
        "_ends",
        "_keep_after",
        "_run_starts",
        "_run_terms",
        "_times",
        "configuration_batches",
        "last_index",
        "last_log_time",
        "last_term",
        "start_index",
        "start_log_time",
        "start_term",
    )

    start_index: int
    """The index just before the log's first entry. Its term and log time (ms) follow."""
    start_term: int
    start_log_time: int
    last_index: int
    last_term: int
    last_log_time: int
    configuration_batches: list[Batch]
    """The batches in the log that hold a configuration, in order. Few, and kept in memory."""
    _ends: array[int]
    """The last index of each batch. A batch's *position* is its offset in this array."""
    _times: array[int]
    _run_starts: list[int]
    """First index of each run of equal terms."""
    _run_terms: list[int]
    _cache: list[Batch]
    """The batch at each position from `_cache_first` on; `_DROPPED` before that."""
    _cache_first: int
    _cache_bytes: int
    _keep_after: int

    def __init__(
        self,
        *,
        start_index: int = 0,
        start_term: int = 0,
        start_log_time: int = 0,
        cache_bytes: int = CACHE_BYTES,
    ) -> None:
        self._cache_limit = cache_bytes
        self.reset(start_index, start_term, start_log_time)

    @classmethod
    def recovered(
        cls,
        start_index: int,
        start_term: int,
        batches: Iterable[Batch],
        *,
        start_log_time: int = 0,
        cache_bytes: int = CACHE_BYTES,
    ) -> LogView:
        """Build the view from the stored batches that follow `start_index`, given in order."""
        log = cls(
            start_index=start_index,
            start_term=start_term,
            start_log_time=start_log_time,
            cache_bytes=cache_bytes,
        )
        for batch in batches:
            log._keep_after = batch.last_index
            log.append(batch)
        log._keep_after = start_index
        return log

    @property
    def first_index(self) -> int:
        """The first index that has not been compacted."""
        return self.start_index + 1

    # -- writing -------------------------------------------------------------------------------

    def append(self, batch: Batch) -> None:
        """Add the next batch."""
        assert batch.first_index == self.last_index + 1, (
            f"batch from {batch.first_index} after index {self.last_index}"
        )
        assert batch.log_time >= self.last_log_time, (
            f"log time {batch.log_time} after {self.last_log_time}"
        )
        if batch.term != self.last_term or not self._run_terms:
            assert batch.term >= self.last_term, f"term {batch.term} after term {self.last_term}"
            self._run_starts.append(batch.first_index)
            self._run_terms.append(batch.term)
            self.last_term = batch.term
        self._cache.append(batch)
        self._cache_bytes += len(batch.data) + BATCH_OVERHEAD_BYTES
        self._ends.append(batch.last_index)
        self._times.append(batch.log_time)
        self.last_index = batch.last_index
        self.last_log_time = batch.log_time
        if batch.flags & FLAG_CONFIGURATION:
            self.configuration_batches.append(batch)
        if self._cache_bytes > self._cache_limit:
            self._evict()

    def truncate_after(self, index: int) -> None:
        """Forget every batch after `index`, which must be a boundary."""
        assert self.is_boundary(index), f"cut at {index}, which is inside a batch"
        count = bisect_right(self._ends, index)
        for position in range(max(count, self._cache_first), len(self._cache)):
            self._drop(position)
        self._cache_first = min(self._cache_first, count)
        del self._cache[count:]
        del self._ends[count:]
        del self._times[count:]
        runs = bisect_right(self._run_starts, index)
        del self._run_starts[runs:]
        del self._run_terms[runs:]
        while self.configuration_batches and self.configuration_batches[-1].last_index > index:
            self.configuration_batches.pop()
        self.last_index = index
        self.last_term = self._run_terms[-1] if self._run_terms else self.start_term
        self.last_log_time = self.log_time_at(index)

    def compact_to(self, index: int) -> None:
        """Discard the batches up to the boundary `index`, at amortized constant cost each."""
        assert self.is_boundary(index), f"start at {index}, which is no boundary of the log"
        count = bisect_right(self._ends, index)
        for position in range(self._cache_first, count):
            self._drop(position)
        self._cache_first = max(self._cache_first, count)
        self.start_term, self.start_log_time = self.term_at(index), self.log_time_at(index)
        runs = bisect_right(self._run_starts, index)
        if runs and self._last_of_run(runs - 1) > index:
            runs -= 1
            self._run_starts[runs] = index + 1  # this run of equal terms continues past `index`
        del self._run_starts[:runs]
        del self._run_terms[:runs]
        kept = [batch for batch in self.configuration_batches if batch.last_index > index]
        self.configuration_batches = kept
        self.start_index = index
        if 2 * count >= len(self._ends):
            self._remove_compacted(count)

    def _remove_compacted(self, count: int) -> None:
        """Remove the first `count` positions, which are compacted, from the arrays.

        This is deferred until they fill half of the arrays. They do no harm meanwhile, because
        their indexes are below those of all remaining entries.
        """
        del self._cache[:count]
        del self._ends[:count]
        del self._times[:count]
        self._cache_first -= count

    def reset(self, index: int, term: int, log_time: int) -> None:
        """Empty the log, so that its next entry follows `index`."""
        self.start_index = self.last_index = index
        self.start_term = self.last_term = term
        self.start_log_time = self.last_log_time = log_time
        self.configuration_batches = []
        self._ends, self._times = array("Q"), array("Q")
        self._run_starts, self._run_terms = [], []
        self._cache, self._cache_first, self._cache_bytes = [], 0, 0
        self._keep_after = index

    def applied(self, index: int) -> None:
        """Allow batches up to `index` to be evicted from the cache."""
        self._keep_after = index

    def limit_cache(self, cache_bytes: int) -> None:
        """Set how many bytes of batches are kept in memory."""
        self._cache_limit = cache_bytes
        self._evict()

    def _evict(self) -> None:
        """Drop the oldest cached batches that are applied, down to the limit."""
        while self._cache_bytes > self._cache_limit:
            if self._ends[self._cache_first] > self._keep_after:
                return
            self._drop(self._cache_first)
            self._cache_first += 1

    def _drop(self, position: int) -> None:
        self._cache_bytes -= len(self._cache[position].data) + BATCH_OVERHEAD_BYTES
        self._cache[position] = _DROPPED

    # -- terms and boundaries ------------------------------------------------------------------

    def term_at(self, index: int) -> int:
        """Return the term of `index`, which lies between start_index and last_index."""
        assert self.start_index <= index <= self.last_index, (
            f"term of {index} asked of a log {self.start_index}..{self.last_index}"
        )
        if index == self.start_index:
            return self.start_term
        if index >= self._run_starts[-1]:
            return self.last_term
        return self._run_terms[bisect_right(self._run_starts, index) - 1]

    def is_boundary(self, index: int) -> bool:
        """Return whether `index` is the last index of a batch, or is `start_index`."""
        if index in (self.last_index, self.start_index):
            return True
        if not self.start_index < index < self.last_index:
            return False
        return self._ends[bisect_left(self._ends, index)] == index

    def batch_first(self, index: int) -> int:
        """Return the first index of the batch that holds `index`."""
        return self._first_of(bisect_left(self._ends, index))

    def batch_last(self, index: int) -> int:
        """Return the last index of the batch that holds `index`."""
        return self._ends[bisect_left(self._ends, index)]

    def first_of_term_at(self, index: int) -> int:
        """Return the first index of the run of equal terms that `index` belongs to (§3.5)."""
        assert self.first_index <= index <= self.last_index, (
            f"run of {index} asked of a log {self.first_index}..{self.last_index}"
        )
        return self._run_starts[bisect_right(self._run_starts, index) - 1]

    def last_of_term(self, term: int) -> int:
        """Return the last index with `term`, which may be `start_index`, or 0 if none is known."""
        run = bisect_left(self._run_terms, term)
        if run == len(self._run_terms) or self._run_terms[run] != term:
            return self.start_index if term == self.start_term else 0
        return self._last_of_run(run)

    def _last_of_run(self, run: int) -> int:
        if run + 1 < len(self._run_starts):
            return self._run_starts[run + 1] - 1
        return self.last_index

    def log_time_at(self, index: int) -> int:
        """Return the log time of entry `index`, or `start_log_time` if it was compacted."""
        if index <= self.start_index:
            return self.start_log_time
        return self._times[bisect_left(self._ends, index)]

    # -- bytes ---------------------------------------------------------------------------------

    def batches_from(self, index: int, bytes_max: int, count_max: int) -> list[Batch] | None:
        """Return consecutive batches starting exactly at `index`, or None if they are not cached.

        The first batch is returned whatever its size. Others are added only within both limits.
        """
        position = bisect_left(self._ends, index)
        if position < self._cache_first:
            return None
        first = self._cache[position]
        assert first.first_index == index, f"{index} is inside batch {first.first_index}"
        found = [first]
        if first.last_index == self.last_index:
            return found
        size_bytes = len(first.data)
        for batch in self._cache[position + 1 : position + count_max]:
            size_bytes += len(batch.data)
            if size_bytes > bytes_max:
                break
            found.append(batch)
        return found

    def is_tail_within(self, index: int, bytes_max: int) -> bool:
        """Return whether the batches after `index` are cached, few, and fit in `bytes_max`."""
        position = bisect_left(self._ends, index + 1)
        if index < self.start_index or position < self._cache_first:
            return False
        tail = self._cache[position : position + TAIL_BATCHES_MAX + 1]
        return len(tail) <= TAIL_BATCHES_MAX and sum(len(one.data) for one in tail) <= bytes_max

    def get(self, index: int) -> Batch | None:
        """Return the batch that holds `index`; None when it is not in memory (ask the storage)."""
        if not self.start_index < index <= self.last_index:
            return None
        position = bisect_left(self._ends, index)
        return self._cache[position] if position >= self._cache_first else None

    def slice(self, first: int, last: int) -> list[Batch] | None:
        """Return the batches that hold first..last; None when one of them is not in memory."""
        assert self.start_index < first <= last <= self.last_index, (
            f"{first}..{last} asked of a log {self.first_index}..{self.last_index}"
        )
        if (newest := self._cache[-1]).first_index == first:  # the usual case needs no search
            return [newest]
        start = bisect_left(self._ends, first)
        if start < self._cache_first:
            return None
        return self._cache[start : bisect_left(self._ends, last) + 1]

    def _first_of(self, position: int) -> int:
        return self._ends[position - 1] + 1 if position else self.first_index
