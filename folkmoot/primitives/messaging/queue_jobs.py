"""The jobs of a queue, and the steps that move a job from one state to another.

Pure: no I/O, no clock, no randomness.

`queue_machine.py` builds its commands from these steps.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, MutableMapping
from typing import Any

from folkmoot.core import lazy_attrs
from folkmoot.core.errors import LimitExceeded, NotHeld
from folkmoot.core.state.contract.signature import Between
from folkmoot.core.state.journal import DEAD_PILE, DROPPED, EXPIRED_JOB
from folkmoot.core.state.machine import (
    Context,
    RestoreContext,
    is_built_in,
)
from folkmoot.core.util.sharded_dict import PLAIN_MAX, sharded
from folkmoot.core.util.sorted_keys import SortedKeys
from folkmoot.primitives.base.grant_queue import (
    Tokens,
    note_end,
    tell_lease_of_release,
    tell_of_grant,
)
from folkmoot.primitives.base.setting_table import Setting, SettingTable
from folkmoot.primitives.base.settings_machine import ConfigurableMachine
from folkmoot.primitives.base.waiting_machine import WaitList
from folkmoot.primitives.messaging._earlier_attempts import EarlierAttempts
from folkmoot.primitives.messaging._kept_results import (
    ALL_JOBS,
    NOT_KEPT,
    JobWaits,
    KeptResults,
    Outcome,
)
from folkmoot.primitives.messaging._queue_order import Item, QueueOrder

SIZE_DEFAULT, SIZE_MAX = 100_000, 1_000_000
ATTEMPTS_DEFAULT = 10
ATTEMPTS_MAX = 1 << 30
DEAD_MAX = 10_000
"""Without the `dead_letters` setting, the number of dead letters from which the leader warns.

Before version 4, it is the default of that setting.
"""
DEAD_SETTING_MAX = 100_000
"""The highest `dead_letters` setting, and the number of dead letters at which a queue without that
setting refuses new jobs. Each compaction copies the reasons of all dead letters.
"""
SETTINGS = SettingTable(
    size=Setting(Between(1, SIZE_MAX), default=SIZE_DEFAULT),
    attempts=Setting(Between(0, ATTEMPTS_MAX), default=ATTEMPTS_DEFAULT),
    dead_letters=Setting(Between(1, DEAD_SETTING_MAX)),
)
DELIVERED_MAX = 10_000
"""Maximum number of jobs that one queue can have in progress at once."""
INLINE_BYTES_MAX = 2048
"""The largest value or result that an event includes. The client fetches larger ones."""
INLINE_COUNT_MAX = 256
"""Events omit the value or result if their session holds, or waits for, more jobs than this.

Otherwise the session could exceed its limit on unacknowledged events, which would end it.
"""
Delivery = tuple[int, int, int, bytes] | tuple[int, int, int, bytes, bool]
"""The token, the job's ID, the attempt and the value, followed by True if the result is kept."""
EXPIRY = "expiry "
"""Precedes a job's ID in the key of the deadline at which it expires."""
RETURNED = "returned"
"""The name under which compaction keeps a command that requeued a job, such as `nack` or `retry`.

Its arguments are the job's ID, its order, its attempts so far, and the delay.
"""
EXTENDED = "extended"
"""The name under which compaction keeps a duplicate put that changed the waiting job.

Its arguments are the job's ID, the time until the postponed expiry (ordinal 0) and, if the
duplicate raised it, the time for which the result is kept (ordinal 1).
"""
RESULT_ORDINAL = 3
"""The item of a put's entry that owns the reservation of the job's result."""
EXTENSION_LEVEL = 10
"""From this feature level, a duplicate keeps the later of the two expiries."""


@lazy_attrs.define
class Ttl:
    """The time limit of a running job."""

    worker: int
    """The session that runs the job."""
    ends_at: int | None
    """The log time at which the TTL ends, or None once it has."""


class QueueJobs(ConfigurableMachine):
    """The state of a queue. This is the first base class of `QueueMachine`.

    - No request waits while `_deliverable` has a job, unless DELIVERED_MAX jobs are in progress.
    - A job has an expiry deadline if it has an `expires_at` and is not running.
    - No request waits for a job that has ended, or, outside a transaction, for a drained queue.
    - `_delivered` maps each delivery's token to `(session, request, job ID)`. `_takers` is its
      inverse, and maps the session and request to the token.
    """

    def __init__(self, config: Mapping[str, Any]) -> None:
        super().__init__(config)
        settings = SETTINGS.with_defaults(config)
        self._size: int = settings["size"]
        self._attempts: int = settings["attempts"]
        self._dead_setting: int | None = settings["dead_letters"]
        self._limits = self._size, self._attempts
        self._earlier = EarlierAttempts()
        self._items: MutableMapping[int, Item] = {}
        self._size_bytes = 0
        self._order = QueueOrder()
        self._delayed = 0
        self._due: SortedKeys[tuple[int, int]] = SortedKeys()
        """The due time and ID of each delayed item."""
        self._tried: dict[int, int] = {}
        """Attempt counts by job ID, for jobs delivered since their last put, `retry` or failure.

        A failure that dead-letters a job keeps its count here. The other jobs' counts are stored in
        their retained log entries.
        """
        self._dead: dict[int, str] = {}
        """The failure reason of each dead letter, by job ID, oldest dead letter first."""
        self._dropped = 0
        self._dropped_unstored = 0
        """Number of dead letters that were deleted to stay within the limit before version 3.

        This count is not replicated, so only queries may use it.
        """
        self._expired = 0
        self._is_paused = False
        self._started: dict[int, int] = {}
        """The log time at which each running delivery began, by token. Recorded from version 3."""
        self._delivered: dict[int, tuple[int, int, int]] = {}
        self._takers: dict[int, dict[int, int]] = {}
        self._unheard: set[int] = set()
        """Tokens of deliveries to waiters that may already have been dead (`Context.is_overdue`).

        If such a session ends, its delivery does not count as an attempt.
        """
        self._tokens = Tokens()
        self._waits: WaitList[int] = WaitList()
        """The waiting requests, each with its TTL in ms, or 0 for none."""
        self._ttls: dict[int, Ttl] = {}
        """The TTL of each running job that has one, by job ID."""
        self._kept_results = KeptResults()
        self._job_waits = JobWaits()
        self._absent: set[int] = set()
        """IDs of the jobs that were running in the restored snapshot. Used by `restore_item`."""
        self._left_out = 0
        """In a copy made by `draft`, the number of omitted jobs that count towards the size."""
        self._dead_left_out = 0
        """In a copy made by `draft`, the number of dead letters, which are all omitted."""
        self._is_draft = False

    def _running_jobs(self) -> Iterable[int]:
        return (job for _, _, job in self._delivered.values())

    def _admit(self, context: Context, item: Item) -> None:
        """Accept the command and store a new job, or raise LimitExceeded."""
        self._check_limits()
        dead = len(self._dead) if self._dead else self._dead_left_out
        if dead >= DEAD_SETTING_MAX and self._keeps_dead(context):
            raise LimitExceeded(
                f"the queue has {dead} dead letters: retry or discard them with "
                "`folkmoot queue dead`, or set dead_letters to have the oldest deleted"
            )
        context.accept()
        self._folkmoot_store(item)
        self._order.enter(item)

    def _waiting_with(self, context: Context, unique: str) -> int:
        """Return the ID of the oldest waiting job with a unique key, or 0 if there is none."""
        # A draft has no workers. In the real queue, one may take the waiting job in the middle of
        # the transaction, so the draft must make sure that there is room for another.
        if self._is_draft:
            return 0
        for count, number in enumerate(self._order.with_unique(unique), 1):
            item = self._items[number]
            if (item.is_free or item.is_delayed) and not 0 < item.expires_at <= context.time:
                return number
            if count % 32 == 0:
                context.worked(1)
        return 0

    def _deliverable(self, context: Context) -> Item | None:
        """Return the job to deliver next, if any.

        If many jobs expire at once, some of their deadlines fire late. Such a job holds up the
        others until then, because deleting all of them here could stall the server.
        """
        if self._is_paused or (first := self._order.first()) is None:
            return None
        item = self._items[first]
        return None if 0 < item.expires_at <= context.time else item

    def _add(self, context: Context, item: Item, delay_ms: int, keep_ms: int = 0) -> None:
        """Make a new or requeued job available for delivery, at once or after `delay_ms`.

        This also marks the current log entry as one that compaction must retain.
        """
        item.due = context.time + delay_ms
        context.retain(4 if keep_ms else 3 if item.expires_at else 2 if delay_ms else 1)
        if keep_ms:
            self._kept_results.reserve(context, item.id, keep_ms, RESULT_ORDINAL)
            if not item.expires_at:
                context.supersede(item.entry, 2)
        if delay_ms:
            self._start_delay(context, item)
        else:
            if item.expires_at or keep_ms:
                context.supersede(item.entry, 1)
            self._order.free(item)

    def _start_delay(self, context: Context | RestoreContext, item: Item) -> None:
        self._order.set_delayed(item, is_delayed=True)
        self._delayed += 1
        self._due.add((item.due, item.id))
        context.set_deadline(str(item.id), item.due)

    def _end_delay(self, item: Item) -> None:
        self._due.remove((item.due, item.id))
        self._delayed -= 1
        self._order.set_delayed(item, is_delayed=False)

    def _fail(
        self, context: Context, item: Item, delay_ms: int, is_hopeless: bool, reason: str
    ) -> None:
        """Requeue a job whose delivery failed, or dead-letter it if hopeless or out of attempts."""
        if is_hopeless or self._is_spent(item):
            self._bury(context, item, reason, context.session)
        else:
            _note_failure(context, "returned", context.session, item, reason)
            self._give_back(context, item, delay_ms)
        self._serve(context)

    def _give_back(self, context: Context, item: Item, delay_ms: int) -> None:
        """Requeue a job, and record its position and attempts in the current log entry.

        If an earlier entry requeued the job, compaction may now drop that entry.
        """
        self._end_expiry(context, item)
        if item.returned:
            context.supersede(item.returned)
        item.returned, item.tries_at_return = context.index, item.tries
        self._add(context, item, delay_ms)
        context.restate(RETURNED, item.id, item.order, item.tries, delay_ms)
        self._tried.pop(item.id, None)

    def _deliver(
        self, context: Context, session: int, request: int, item: Item, ttl_ms: int
    ) -> Delivery:
        self._order.take(item)
        context.fulfilled(session, request)
        token = self._tokens.draw(context.index)
        self._delivered[token] = session, request, item.id
        self._takers.setdefault(session, {})[request] = token
        if self._earlier.of_waiters or self._earlier.of_jobs:
            self._earlier.deliver((session, request), item.id)
        if item.expires_at:
            context.clear_deadline(f"{EXPIRY}{item.id}")
        if self._is_version(context, 3):
            self._started[token] = context.time
        if ttl_ms:
            self._ttls[item.id] = Ttl(session, context.time + ttl_ms)
            context.set_deadline(str(item.id), context.time + ttl_ms)
        self._count(item, 1)
        return self._delivery_of(token, item)

    def _delivery_of(self, token: int, item: Item) -> Delivery:
        if item.id in self._kept_results.by_job:
            return token, item.id, item.tries, item.value, True
        return token, item.id, item.tries, item.value

    def _count(self, item: Item, by: int) -> None:
        item.tries += by
        self._tried[item.id] = item.tries

    def _serve(self, context: Context) -> None:
        """Deliver ready jobs to waiting requests, oldest request first.

        If no job remains, answer the joins. They see only the end of a transaction, which can
        acknowledge the last job and add its successor.
        """
        if self._job_waits.all and self._is_drained and context.index >= context.folkmoot_until:
            self._answer_job_waits(context, ALL_JOBS)
        while (
            self._waits
            and len(self._delivered) < DELIVERED_MAX
            and (job := self._deliverable(context)) is not None
        ):
            (session, request), ttl_ms = next(iter(self._waits.all.items()))
            if not context.lives(session, request):
                self._end_wait(context, session, request)
                context.worked(1)
                continue
            self._waits.remove(session, request)
            found = self._deliver(context, session, request, job, ttl_ms)
            token = found[0]
            if context.is_overdue(session):
                self._unheard.add(token)
            are_few = len(self._takers[session]) <= INLINE_COUNT_MAX
            is_inline = are_few and len(job.value) <= INLINE_BYTES_MAX
            note = found if is_inline else (*found[:3], None, *found[4:])
            tell_of_grant(context, session, request, token, note)

    @property
    def _is_drained(self) -> bool:
        return len(self._items) == len(self._dead)

    def _job_outcome(self, job: int) -> Outcome | None:
        """Return how a job ended, or None if its result is still to come."""
        if job in self._dead:
            return "dead", None, self._dead[job]
        kept = self._kept_results.by_job.get(job)
        return NOT_KEPT if kept is None else kept.outcome

    def _inlined(self, session: int, outcome: Outcome) -> Outcome:
        """Return an outcome for a session's wait, without a result that the client must fetch."""
        cause, data, reason = outcome
        are_few = self._job_waits.count(session) <= INLINE_COUNT_MAX
        return cause, data if are_few and len(data or b"") <= INLINE_BYTES_MAX else None, reason

    def _answer_job_waits(self, context: Context, job: int) -> None:
        """Answer the requests that wait for a job that has just ended, or for ALL_JOBS."""
        if requests := [*self._job_waits.by_job.get(job, ())]:
            context.worked(len(requests))
            outcome = None if job == ALL_JOBS else self._job_outcome(job)
            for session, request in requests:
                answer = outcome and self._inlined(session, outcome)
                self._job_waits.remove(session, request)
                context.publish(session, "done", [request, answer], keep=True)

    def _acknowledge(self, context: Context, token: int, outcome: Outcome) -> None:
        """Delete the job that the caller holds under `token`, and keep the outcome if asked to."""
        item = self._returned(context, token)
        self._drop(context, item)
        if item.id in self._kept_results.by_job:
            self._kept_results.finish(context, item.id, outcome)
            self._answer_job_waits(context, item.id)
        self._serve(context)

    def _note_deletion(self, context: Context, item: Item, cause: str) -> None:
        """Tell the readers of a job's result why it was deleted without an acknowledgement."""
        if item.id in self._kept_results.by_job:
            self._kept_results.note_deletion(context, item.id, cause)
            self._answer_job_waits(context, item.id)

    def _returned(self, context: Context, token: int) -> Item:
        """End the caller's delivery under `token` and return the job, or raise NotHeld."""
        if self._delivered.get(token, (0,))[0] != context.session:
            raise NotHeld(f"session {context.session} works on nothing under token {token}")
        context.accept()
        if context.folkmoot_attempt is not None:
            tell_lease_of_release(context, context.session, self._delivered[token][1], token)
        return self._take_back(context, token)

    def _end_wait(self, context: Context, session: int, request: int) -> None:
        self._waits.remove(session, request)
        self._earlier.of_waiters.pop((session, request), None)
        note_end(context, session, request)

    def _put_back(self, context: Context, item: Item) -> None:
        """Make a job available again, without counting its last delivery as an attempt."""
        self._count(item, -1)
        self._offer_again(context, item)
        self._serve(context)

    def _offer_again(self, context: Context, item: Item) -> None:
        """Make a job available after a delivery. It can still expire if it has used no attempt."""
        if item.tries:
            self._end_expiry(context, item)
        elif item.expires_at:
            context.set_deadline(f"{EXPIRY}{item.id}", item.expires_at)
        self._order.free(item)

    def _end_expiry(self, context: Context, item: Item) -> None:
        if item.expires_at:
            context.clear_deadline(f"{EXPIRY}{item.id}")
            _supersede_expiry(context, item)
            item.expires_at = item.extended = 0

    def _merge_duplicate(self, context: Context, item: Item, expires_ms: int, keep_ms: int) -> None:
        """Give a waiting job the later of two expiries, and the longer of two `keep_ms`."""
        if keep_ms and item.id not in self._kept_results.by_job:
            self._kept_results.check_room(self._size)
        context.accept()
        if not expires_ms:
            self._end_expiry(context, item)
        is_later = 0 < item.expires_at < context.time + expires_ms
        if postpones := is_later and context.folkmoot_level >= EXTENSION_LEVEL:
            self._extend_expiry(context, item, expires_ms)
        if keep_ms > self._kept_results.keep_ms(item.id):
            context.retain(2)
            context.restate(EXTENDED, item.id, expires_ms, keep_ms)
            self._kept_results.reserve(context, item.id, keep_ms, 1)
            if not postpones:
                context.supersede(context.index)
        elif postpones:
            context.retain()
            context.restate(EXTENDED, item.id, expires_ms)

    def _extend_expiry(self, context: Context, item: Item, expires_ms: int) -> None:
        """Postpone a waiting job's expiry. The caller must retain the current log entry."""
        _supersede_expiry(context, item)
        item.extended, item.expires_at = context.index, context.time + expires_ms
        context.set_deadline(f"{EXPIRY}{item.id}", item.expires_at)

    def _expire(self, context: Context, item: Item) -> None:
        self._remove(context, item, "expired")
        self._expired += 1
        context.worked(10)
        context.note("discarded", 0, why=f"item {item.id}, which expired before it started")
        context.note(EXPIRED_JOB, 0)
        self._serve(context)

    def _take_back(self, context: Context, token: int) -> Item:
        session, request, item = self._delivered.pop(token)
        note_end(context, session, request)
        self._unheard.discard(token)
        self._started.pop(token, None)
        if self._ttls.pop(item, None) is not None:
            context.clear_deadline(str(item))
        tokens = self._takers[session]
        del tokens[request]
        if not tokens:
            del self._takers[session]
        return self._items[item]

    def _folkmoot_store(self, item: Item) -> None:
        self._items[item.id] = item
        self._size_bytes += len(item.key) + len(item.unique) + len(item.value)
        if len(self._items) == PLAIN_MAX and is_built_in(type(self)):
            self._items = sharded(self._items)
            self._order.shard()

    def _check_limits(self) -> None:
        if len(self._items) + self._left_out - len(self._dead) >= self._size:
            raise LimitExceeded(f"the queue has {self._size} items, which is its size")

    def _keeps_dead(self, context: Context) -> bool:
        return self._dead_setting is None and self._is_version(context, 4)

    def _is_version(self, context: Context, version: int) -> bool:
        """Return whether this is the built-in queue at a version, or a later one.

        A custom subclass numbers its own versions, which say nothing about the queue's format.
        """
        return context.version >= version and self.type_name == "queue"

    def _is_spent(self, item: Item) -> bool:
        """Return whether the job has used all of its attempts."""
        attempts = self._earlier.of_jobs.get(item.id, self._attempts)
        return bool(attempts) and item.tries >= attempts

    def _is_idle(self, number: int) -> bool:
        """Return whether the job with this ID exists and is not running."""
        item = self._items.get(number)
        return item is not None and (item.is_free or item.is_delayed or number in self._dead)

    def _remove(self, context: Context, item: Item, cause: str) -> None:
        """Delete a job that is ready, delayed or dead-lettered."""
        if item.is_delayed:
            self._end_delay(item)
            context.clear_deadline(str(item.id))
            context.supersede(item.returned or item.entry, 1)
        elif item.is_free:
            self._order.take(item)
        if item.id in self._dead:
            self._forget(context, item)
        else:
            self._drop(context, item)
        self._note_deletion(context, item, cause)

    def _drop(self, context: Context, item: Item) -> None:
        """Delete a job, and unblock the next job with its key.

        The caller must already have removed it from the ready, delayed or running jobs.
        """
        self._forget(context, item)
        self._order.leave(item)

    def _forget(self, context: Context, item: Item) -> None:
        del self._items[item.id]
        self._size_bytes -= len(item.key) + len(item.unique) + len(item.value)
        if item.expires_at:
            self._end_expiry(context, item)
        self._dead.pop(item.id, None)
        self._tried.pop(item.id, None)
        self._earlier.of_jobs.pop(item.id, None)
        context.supersede(item.entry)
        if item.returned:
            context.supersede(item.returned)

    def _bury(self, context: Context, item: Item, reason: str, worker: int) -> None:
        """Dead-letter a job whose delivery has ended, and unblock the next job with its key."""
        _note_failure(context, "dead-lettered", worker, item, reason)
        self._dead[item.id] = reason
        self._answer_job_waits(context, item.id)
        self._order.leave(item)
        self._end_expiry(context, item)
        if self._keeps_dead(context):
            if len(self._dead) >= DEAD_MAX:
                context.note(DEAD_PILE, 0)
        # Delete at most one dead letter, so that lowering the limit does not purge the excess.
        elif len(self._dead) > (self._dead_setting or DEAD_MAX):
            self._drop_oldest_dead(context)

    def _drop_oldest_dead(self, context: Context) -> None:
        oldest = self._items[next(iter(self._dead))]
        self._forget(context, oldest)
        self._note_deletion(context, oldest, "dropped")
        why = f"item {oldest.id}, the oldest of {len(self._dead)} dead letters"
        context.note("discarded", 0, why=why)
        context.note(DROPPED, 0)
        if self._is_version(context, 3):
            self._dropped += 1
        else:
            self._dropped_unstored += 1


def _note_failure(context: Context, what: str, worker: int, item: Item, reason: str) -> None:
    why = f"item {item.id} after attempt {item.tries}"
    context.note(what, worker, why=f"{why}: {reason:.256}" if reason else why)


def _supersede_expiry(context: Context, item: Item) -> None:
    """Supersede the one log item that holds a job's expiry."""
    if item.extended:
        context.supersede(item.extended)
    else:
        context.supersede(item.entry, 2)
