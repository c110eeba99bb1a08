"""Job results in the client: how a worker encodes one, and how a reader waits for it.

`_kept_results.py` and `queue_waits.py` are the server side.
"""

from __future__ import annotations

import shlex
from collections.abc import Callable
from functools import cache, partial
from types import GenericAlias
from typing import Any, ClassVar, TypeVar, overload

from folkmoot.client.deadline import LAST_ANSWER_S, Deadline, Retry
from folkmoot.core.errors import FolkmootError, OperationTimeout, PermissionDenied, UsageError
from folkmoot.core.public_names import publish
from folkmoot.core.types import DURATION_MAX_S, Duration, integer
from folkmoot.primitives.base.waiting import Waiting
from folkmoot.primitives.messaging._kept_results import NOT_KEPT
from folkmoot.primitives.messaging.queue_queries import QueueQueries
from folkmoot.primitives.messaging.queue_waits import QueueWaits
from folkmoot.primitives.values.encoding import UNSUPPORTED_VALUE, Values

R = TypeVar("R")
ResultValues = Callable[[object], Values[Any]]
"""Returns the queue's codec for results of a type, or for plain data if the type is None."""

_EXPLANATIONS = {
    "dead": "is a dead letter{reason}. To run it again, use `folkmoot queue dead {name} --retry "
    "{job}`",
    "dropped": "became a dead letter, and was deleted to stay within the queue's dead_letters",
    "discarded": "was discarded",
    "expired": "expired before it started",
    "not_set": "was acknowledged without a result: return one from the worker's function, or call "
    "set_result() before the job is released. A worker of Folkmoot 0.10 stores none",
    "not_stored": "has succeeded, but its result could not be stored{reason}",
    "not_kept": "has no kept result: it was put without keep_result, that time has passed, or the "
    "queue never had such a job",
}


class NoResult(FolkmootError):
    """A job has ended without a result, or no result is kept under its ID.

    Args:
        message: A description of what happened to the job.
        cause: `"dead"`, `"dropped"` (a dead letter that `dead_letters=` deleted), `"discarded"`,
            `"expired"`, `"not_set"` (acknowledged without a result), `"not_stored"` (the result was
            too large or could not be encoded) or `"not_kept"`. Available as `error.cause`.
        reason: A dead letter's reason, or why the result was not stored. Available as
            `error.reason`.
    """

    code = "no_result"

    def __init__(self, message: str, *, cause: str = "", reason: str = "") -> None:
        super().__init__(message)
        self.cause = cause
        self.reason = reason


def encode_result(values_of: ResultValues, value: object, kind: object) -> bytes:
    """Encode a result. Without a type, each part that is not plain data is encoded by its class."""
    try:
        return values_of(kind).encode("", value)
    except UsageError as error:
        if kind is not None or not hasattr(error, UNSUPPORTED_VALUE):
            raise
    return values_of(None).encode("", _plain(cache(values_of), value))


def _plain(values_of: ResultValues, value: Any) -> object:
    """Return the plain data that a declared type would store for `value`."""

    def stored_as(kind: object, part: object) -> Any:
        return values_of(None).decode("", values_of(kind).encode("", part))

    kind = type(value)
    if value is None or kind in (bool, int, float, str):
        return value
    if kind in (list, tuple, set, frozenset):
        return [_plain(values_of, part) for part in value]
    if kind is not dict:
        return stored_as(kind, value)
    parts = {key: _plain(values_of, part) for key, part in value.items()}
    key_kinds = {*map(type, parts)}
    if len(key_kinds) != 1 or str in key_kinds:
        return parts
    return stored_as(GenericAlias(dict, (*key_kinds, Any)), parts)


class QueueResults(Waiting):
    """The methods that `Queue` inherits for waiting until jobs have ended."""

    _withdraw: ClassVar[Callable[..., object]] = QueueWaits.folkmoot_stop_waiting
    _abandon: ClassVar[Callable[..., object]] = QueueWaits.folkmoot_stop_waiting
    _result_values: ResultValues

    @overload
    async def result(self, job_id: int, *, timeout: Duration | None = None, type: type[R]) -> R: ...
    @overload
    async def result(
        self, job_id: int, *, timeout: Duration | None = None, type: object = None
    ) -> Any: ...
    async def result(
        self, job_id: int, *, timeout: Duration | None = None, type: object = None
    ) -> Any:
        """Wait for the result of a job that was put with `keep_result`.

        Any number of processes can read it. The wait continues through retries of the job, and
        after session expiry. A timeout or cancellation does not affect the job.

        Args:
            job_id: The ID that `put()` returned.
            timeout: Seconds to wait. `None` means no limit.
            type: The type to decode the result as. By default, it is plain data.

        Returns:
            What the worker's function returned, or passed to `Task.set_result()`.

        Raises:
            NoResult: The job has ended without a result, or none is kept under this ID.
            OperationTimeout: The job did not end within the timeout.
            DecodeError: The result does not match `type`.
        """
        job, values, left = (
            integer(job_id, "job_id", 1),
            self._result_values(type),
            Deadline(timeout),
        )
        while True:
            outcome = await self._look(left, QueueWaits.folkmoot_outcome, job)
            if outcome is None:
                wanted = f"the result of job {job}"
                outcome = await self._await(left, wanted, QueueWaits.folkmoot_wait_for_job, job)
            cause, data, reason = outcome or NOT_KEPT
            if cause != "returned":
                raise self._no_result(job, cause, reason)
            if data is not None:  # only the query returns a large result
                return values.decode("", data)

    async def join(self, *, timeout: Duration | None = None) -> None:
        """Wait until no job is ready, delayed or running. Dead letters do not count.

        The wait continues after session expiry, but can miss a moment between the two sessions at
        which the queue was empty. A job that calls this on its own queue waits for itself.

        Args:
            timeout: Seconds to wait. `None` means no limit.

        Raises:
            OperationTimeout: Jobs remained after the timeout.
        """
        left = Deadline(timeout)
        found = await self._look(left, QueueQueries.describe)
        if found["ready"] or found["delayed"] or found["delivered"]:
            await self._await(left, "all jobs to end", QueueWaits.folkmoot_join)

    async def _look(self, left: Deadline, query: Any, *args: object) -> Any:
        """Run the query that precedes a wait. Unlike a command, it never creates the queue."""
        self._client.check_alone(f"waiting for {self!r}")
        is_poll = left.seconds() == 0
        least_s = self._client.config.connect_timeout_s if is_poll else LAST_ANSWER_S

        async def attempt() -> Any:
            return await self._read(query, *args, timeout=left.seconds(least_s) or DURATION_MAX_S)

        answer, _ = await Retry(self._client, left, is_established=False).run(attempt)
        return answer

    async def _await(self, left: Deadline, wanted: str, command: Any, *args: object) -> Any:
        """Send a waiting command, and return its answer, or None if the queue is gone."""
        if (left_s := left.seconds()) == 0:
            raise OperationTimeout(f"{self!r}: timed out waiting for {wanted}")
        try:
            answer, _ = await self._wait(command, *args, timeout=left_s, wanted=wanted, again=())
        except PermissionDenied as error:
            # The queue has drained and been removed meanwhile, and a reader may not create it.
            if error.data == {"action": "create", "name": self.name}:
                return None
            raise
        return answer

    def _no_result(self, job: int, cause: str, reason: str) -> NoResult:
        explain = partial(_EXPLANATIONS[cause].format, job=job, name=shlex.quote(self.name))
        text = f"job {job} of queue {self.name!r} {explain(reason=reason and f': {reason}')}"
        return NoResult(text, cause=cause, reason=reason)


publish(globals())
