"""What looks wrong in a run, and which documented behaviour accounts for it."""

import sys
from asyncio import CancelledError
from enum import StrEnum
from itertools import dropwhile, takewhile
from typing import NamedTuple

import folkmoot
from tests.search.stops.bodies import THREADS, TICK, TIMERS, lineage
from tests.search.stops.running import NEVER

CLEANUP = 5 / TICK
LIMIT = 10 / TICK
ROUNDING = 0.05
"""The ticks by which a timer can seem early."""
GROUPS = {"anyio_group", "anyio_race"}
# Parts of blocks, as `(kind, part)`.
SHIELD, FINALLY, CALLBACK = ("shield", 0), ("finally", 1), ("on_change", 0)
SERVICES = {("worker", 0), ("campaign", 0)}
BACKGROUND = {CALLBACK, *SERVICES}
GRANTS = {("lock", 0), ("take", 0)}
SELF_CONTAINED = {*BACKGROUND, ("lock_ttl", 0)}  # the body ignores that these were stopped
UNSTRUCTURED = {("asyncio_shield", 0), ("gather", 0), ("gather", 1)}
SWALLOWING = {"failed_group"}
"""The statements with which asyncio itself can swallow or repeat a cancellation."""
if sys.version_info < (3, 12):
    SWALLOWING.add("wait_for")
    UNSTRUCTURED.add(("wait_for", 0))
ASYNCIO_CHILD = UNSTRUCTURED | {("asyncio_group", 0)}
REFUSALS = {folkmoot.ClosedError, folkmoot.SessionExpired, folkmoot.OutcomeUnknown}


class Fault(StrEnum):
    ACKNOWLEDGED = "a job with cancelled work is acknowledged"
    REPEATED = "a finished job runs again"
    CONTINUES = "code continues after cancelled work"
    OVERLAPS = "code runs beside the next holder"
    LATE_CHILD = "an anyio child waits for its parent"
    GOES_ON = "work goes on after the stop"
    ENDS_LATE = "cleanup exceeds its time"
    HANGS = "the body hangs"
    SWALLOWED = "an outer cancellation is swallowed"
    LEAKS = "CancelledError leaves the block"
    WRONG_ERROR = "the block raises the wrong error"
    LEFT_CANCELLED = "the task is left cancelled"
    SHIELD_BROKEN = "a shield is broken"
    INTERRUPTED = "cleanup is interrupted"


class Suspect(NamedTuple):
    fault: Fault
    path: tuple = ()
    exemption: str = ""


def first_true(reasons):
    return next((reason for reason, applies in reasons.items() if applies), "")


def blocks(run, path):
    return lineage(run.case.body, path)[:-1]


def around(run, path):
    return {(one.kind, part) for _, one, part in blocks(run, path)}


def statement(run, path):
    return lineage(run.case.body, path)[-1][1]


def kinds(run):
    return {statement(run, path).kind for path in run.spans if path}


def leaves(run):
    return {
        path: span for path, span in run.spans.items() if path and not statement(run, path).parts
    }


def is_shielded(run, path):
    return SHIELD in around(run, path) or statement(run, path).kind in ("polling", *THREADS)


def is_cleanup(run, path):
    """Return whether a statement is in a `finally` whose `try` was interrupted."""
    tried = {(*at, 0) for at, one, part in blocks(run, path) if (one.kind, part) == FINALLY}
    return any(span.error is CancelledError for at, span in run.spans.items() if at[:-1] in tried)


def slack(run, path):
    """Return the ticks that a stopped statement may need to finish its own shielded step."""
    return 0.5 if statement(run, path).kind == "polling" else 0


def has_busy_parent(run, path, parents):
    """Return whether a statement is in a child whose parent was still in the block at its end."""
    inner = {(*at, 1) for at, one, part in blocks(run, path) if one.kind in parents and part == 0}
    ended = run.spans[path].ended[0] - slack(run, path)
    return any(at[:-1] in inner and span.ended[0] >= ended for at, span in run.spans.items())


def has_own_reason(run, path, *, within_tick=False):
    """Return whether the body's own timer, race or service may have cancelled a statement."""
    ended = run.spans[path].ended
    if within_tick or around(run, path) & GRANTS:  # a race can cancel the grant's release
        ended = (ended[0], NEVER[0])
    for at, one, part in blocks(run, path):
        if one.kind in TIMERS and run.spans[at].began[0] + one.ticks <= ended[0] + ROUNDING:
            return True
        if (one.kind, part) in {("anyio_race", 0), *SERVICES}:
            last = run.spans.get((*at, 1, len(one.parts[1]) - 1))
            if not one.parts[1] or (last and not last.error and last.ended <= ended):
                return True
    return False


def _why_continued(run, path, block):
    """Return the exemption for a block that ended normally around a cancelled statement."""
    ended = run.spans[path].ended[0]
    groups = (at for at, one, part in blocks(run, path) if one.kind in GROUPS and part == 0)
    parents = [(*at, 1) for at in groups if len(at) >= len(block)]
    beside = [
        at
        for at, span in run.spans.items()
        if span.began[0] <= ended <= span.ended[0] and any(at[: len(one)] == one for one in parents)
    ]
    return first_true(
        {
            "the body's own race ended then": has_own_reason(run, path, within_tick=True),
            "the body swallows it": any(
                one.kind == "swallow" and len(at) >= len(block) for at, one, _ in blocks(run, path)
            ),
            "a child ended beside a shield": any(is_shielded(run, at) for at in beside),
            "asyncio swallowed the parent's cancellation": any(
                statement(run, at).kind in SWALLOWING for at in beside
            ),
            **(_miscounted(run) if kinds(run) & GROUPS else {}),
        }
    )


def _cancelled_work(run, path, stopped):
    span, inside = run.spans[path], around(run, path)
    for at, one, part in reversed(blocks(run, path)):
        if (one.kind, part) in SELF_CONTAINED:
            break
        if not run.spans[at].error:
            yield Suspect(Fault.CONTINUES, path, _why_continued(run, path, at))
        if at in run.acknowledged and run.cancelled is NEVER:
            yield Suspect(Fault.ACKNOWLEDGED, path)
    if span.error is not CancelledError:
        return
    if run.is_acknowledged and not inside & SELF_CONTAINED:
        yield Suspect(Fault.ACKNOWLEDGED, path)
    yield from _cancelled_cleanup(run, path, stopped)


def _cancelled_cleanup(run, path, stopped):
    parts = [(one.kind, part) for _, one, part in blocks(run, path)]
    is_refused = any(one.error in REFUSALS for one in run.spans.values())
    refused = {"a refused request fails the task group": is_refused}

    def is_stopped_too(inner):
        stops_all = run.case.causes & {"close", "hand_over", "expiry"}
        return stops_all and set(inner) & (GRANTS | SELF_CONTAINED)

    is_orderly = run.lost is NEVER and run.cancelled is NEVER
    is_early = run.spans[path].ended[0] + ROUNDING < stopped[0] + CLEANUP
    if is_orderly and is_early and is_cleanup(run, path):
        is_twice = is_stopped_too(dropwhile(lambda part: part not in ASYNCIO_CHILD, parts))
        exemptions = refused | {
            "a child task's block is stopped too": is_twice,
            "a thread raised from check_cancelled()": any(
                one.error and statement(run, at).kind == "checking_thread"
                for at, one in leaves(run).items()
            ),
        }
        if sys.version_info >= (3, 13):
            failed = (at for at in leaves(run) if statement(run, at).kind == "failed_group")
            exemptions["a failed TaskGroup repeats the cancellation"] = any(
                is_cleanup(run, at) for at in failed
            )
        elif kinds(run) & GROUPS:  # the child's scope then lets its cancellation reach the group
            exemptions |= _miscounted(run)
        yield Suspect(Fault.INTERRUPTED, path, first_true(exemptions))
    if SHIELD in parts:
        is_native = set(parts) & ASYNCIO_CHILD or "outer_task" in run.case.causes
        is_direct = is_stopped_too(takewhile(lambda part: part != SHIELD, reversed(parts)))
        exemptions = refused | {
            "asyncio's cancellation ignores shields": is_native,
            "a block in the shield is stopped too": is_direct,
        }
        yield Suspect(Fault.SHIELD_BROKEN, path, first_true(exemptions))


def _late_work(run, path, stopped):
    span, inside = run.spans[path], around(run, path)

    def outlasts(ticks):
        return span.ended[0] > max(span.began[0], ticks) + slack(run, path)

    unstoppable = {
        "in a shield": SHIELD in inside,
        "in a thread": statement(run, path).kind in THREADS,
        "in a detached task": inside & UNSTRUCTURED,
    }
    background = {"stopped when its block is left": inside & BACKGROUND}
    once = {"asyncio cancels its children once": inside & ASYNCIO_CHILD}
    if FINALLY not in inside and outlasts(stopped[0]):
        is_child = has_busy_parent(run, path, GROUPS) and "outer_task" not in run.case.causes
        fault = Fault.LATE_CHILD if is_child else Fault.GOES_ON
        waits = {
            "an asyncio child waits for its parent": has_busy_parent(run, path, {"asyncio_group"})
        }
        yield Suspect(fault, path, first_true(unstoppable | background | waits))
    if outlasts(run.succeeded[0]):
        # After an orderly stop, the grant is kept even for code that cannot be cancelled.
        is_taken = (
            run.lost is not NEVER or run.succeeded[0] + ROUNDING >= run.case.stops[0][1] + LIMIT
        )
        is_in_block = has_busy_parent(run, path, {kind for kind, _ in BACKGROUND})
        exemptions = unstoppable | once | {"stopped when its block is left": is_in_block}
        exemptions = (exemptions if is_taken else {}) | {
            "in a detached task": inside & UNSTRUCTURED,
            "a cancelled close continues in the background": _has_left_service(run, path),
        }
        yield Suspect(Fault.OVERLAPS, path, first_true(exemptions))
    limit = min(stopped[0] + CLEANUP, run.lost[0])
    if "outer_scope" in run.case.causes:
        limit = min(limit, run.cancelled[0])
    if outlasts(limit + 1) and run.case.causes != {"outer_task"}:
        yield Suspect(Fault.ENDS_LATE, path, first_true(unstoppable | once | background))


def _has_left_service(run, path):
    """Return whether a statement outlasted its worker's or campaign's block, which saw no loss."""
    ends = [
        run.spans[at].ended for at, one, part in blocks(run, path) if (one.kind, part) in SERVICES
    ]
    # A block in another background function is left only after the lost grant's block has ended.
    is_nested = sum((one.kind, part) in BACKGROUND for _, one, part in blocks(run, path)) > 1
    return any(one < run.spans[path].ended and (is_nested or one < run.lost) for one in ends)


def _outcome_of_lock(run):
    whole = run.spans[()]
    is_cancelled = run.cancelled <= whole.ended
    if is_cancelled and whole.error is CancelledError and run.outcome is not CancelledError:
        yield Suspect(Fault.SWALLOWED)
    if not is_cancelled and run.outcome is CancelledError:
        yield Suspect(Fault.LEAKS)
    elif not is_cancelled and not run.control and run.outcome is not folkmoot.LockLost:
        yield Suspect(Fault.WRONG_ERROR)
    if run.count > (is_cancelled and "outer_task" in run.case.causes) or not run.is_usable:
        yield Suspect(Fault.LEFT_CANCELLED, (), first_true(_miscounted(run)))


def _miscounted(run):
    has_failed = "failed_group" in kinds(run) or any(
        at and statement(run, at).kind == "asyncio_group" and span.error is ExceptionGroup
        for at, span in run.spans.items()
    )
    applies = sys.version_info < (3, 13) and has_failed
    return {"a failed TaskGroup miscounts before Python 3.13": applies}


def _repeated_inner_jobs(run, stopped):
    """Yield the jobs that the body had taken and finished before the stop, but were kept."""
    for path, span in run.spans.items():
        if path and statement(run, path).kind == "take" and span.ended < stopped:
            has_error = any(one.error for at, one in run.spans.items() if at[: len(path)] == path)
            if not (has_error or path in run.acknowledged or has_own_reason(run, path)):
                yield Suspect(Fault.REPEATED, path)


def suspects(run, stopped):
    """Yield everything that looks wrong in a run that was stopped at the given moment."""
    whole = run.spans[()]
    late = {path: span for path, span in leaves(run).items() if span.ended >= stopped}
    for path, span in late.items():
        if span.error and not has_own_reason(run, path):
            yield from _cancelled_work(run, path, stopped)
        yield from _late_work(run, path, stopped)
    is_finished = not whole.error and not any(span.error for span in late.values())
    is_repeated = run.is_acknowledged is False and run.case.causes <= {"grace", "close"}
    if is_finished and (run.control or is_repeated) and whole.ended[0] < stopped[0] + LIMIT:
        found = {
            statement(run, at).kind for at, one in run.spans.items() if at and one.ended >= stopped
        }
        exemptions = _miscounted(run) | {"the stop found an anyio child": found & GROUPS}
        yield Suspect(Fault.REPEATED, (), first_true(exemptions))
    yield from _repeated_inner_jobs(run, stopped)
    if run.hangs:
        yield Suspect(Fault.HANGS)
    if run.case.role == "lock":
        yield from _outcome_of_lock(run)
