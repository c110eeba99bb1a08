"""Refuses to run different jobs under one schedule name in one client.

They would compete for each occurrence as two processes do, so each would silently miss runs.
Another process is not refused, because a deployment may change a job's function or timing. Its
enrolment reports a different timing instead.
"""

from __future__ import annotations

from functools import partial
from types import FunctionType
from typing import TYPE_CHECKING, Protocol
from weakref import WeakKeyDictionary, WeakSet, ref

from folkmoot.core.errors import UsageError

if TYPE_CHECKING:
    from folkmoot.client.resource import ResourceHandle

_JOBS: WeakKeyDictionary[ResourceHandle, WeakSet[ScheduledJob]] = WeakKeyDictionary()


class _Worker(Protocol):
    @property
    def is_closed(self) -> bool: ...


class ScheduledJob:
    """A function and its timing, which occupy the name of a schedule from `begin` to `end`."""

    def __init__(self, schedule: ResourceHandle, function: object, timing: object) -> None:
        """Raise UsageError if a different job occupies the name."""
        # The blocking API passes an adapter of the application's function.
        self._function, self._timing = getattr(function, "_folkmoot_adapts", function), str(timing)
        self._worker: ref[_Worker] | None = None
        self._jobs = _JOBS.setdefault(schedule, WeakSet())
        if any(one.is_active and self._differs_from(one) for one in tuple(self._jobs)):
            raise UsageError(
                f"schedule {schedule.name!r} already has another function or timing, and each "
                "occurrence runs only one job: give each job its own schedule name"
            )

    def begin(self, worker: _Worker | None = None) -> None:
        """Occupy the name. With a worker, that also ends when the worker is closed or dropped."""
        if worker is not None:
            self._worker, vars(worker)["_scheduled_job"] = ref(worker), self
        self._jobs.add(self)

    def end(self) -> None:
        """Free the name for another job."""
        self._jobs.discard(self)

    @property
    def is_active(self) -> bool:
        """Whether the job's worker, if it has one, is still open."""
        if self._worker is None:
            return True
        return (worker := self._worker()) is not None and not worker.is_closed

    def _differs_from(self, other: ScheduledJob) -> bool:
        if self._timing != other._timing:
            return True
        try:
            is_same = self._function is other._function
            return not is_same and _definition(self._function) != _definition(other._function)
        except Exception:  # noqa: BLE001 - arguments such as arrays cannot be compared
            return True


def _definition(function: object) -> object:
    """Return a value that is equal for two evaluations of one `def`, `lambda` or `partial()`."""
    if isinstance(function, partial):
        return _definition(function.func), function.args, function.keywords
    if isinstance(function, FunctionType):
        return (
            function.__code__,
            function.__closure__,
            function.__defaults__,
            function.__kwdefaults__,
        )
    return function
