"""The deadline of a public call, and retries within it (policy: `client/session/retry.py`)."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from typing import TYPE_CHECKING, Any, TypeVar

from anyio.lowlevel import checkpoint

from folkmoot.client.session.loan import DIRECT_CALL
from folkmoot.client.session.retry import SESSION_ERRORS, is_retried, quota_wait_s, retry_delay
from folkmoot.core.errors import FolkmootError, OperationTimeout
from folkmoot.core.types import Duration, seconds
from folkmoot.runtime import real_time
from folkmoot.runtime.system.context_managers import acyclic_contextmanager

if TYPE_CHECKING:
    from folkmoot.client.driver import SessionDriver

R = TypeVar("R")

GRACE_S = 0.25
"""How long after an acquire's timeout the client waits for the cluster to grant or expire it."""
LAST_ANSWER_S = 1.0
"""How long a call may exceed its timeout to learn its outcome, or to load a large value."""
LEAVE_S = 2.0
"""How long a group member, worker or other participant that is stopping waits for the cluster to
confirm its last commands.
"""


def call_clock() -> Callable[[], float]:
    """Return the clock for a public call, which the blocking API may run without an event loop."""
    return real_time.deadline_clock() if DIRECT_CALL.get() is None else real_time.monotonic


class Deadline:
    """A caller's `timeout`, shared by all steps of the call."""

    __slots__ = ("_at", "_now")

    def __init__(self, timeout: Duration | None) -> None:
        self._at: float | None = None
        if timeout is not None:
            self._now = call_clock()
            self._at = self._now() + seconds(timeout)

    def seconds(self, at_least: float = 0.0) -> float | None:
        """Return the remaining time, or None if there is no timeout."""
        return None if self._at is None else max(at_least, self._at - self._now())

    @acyclic_contextmanager
    def limit(self, message: str, client: SessionDriver[Any]) -> Iterator[None]:
        """Cancel the block at the deadline and raise OperationTimeout."""
        with real_time.move_on_after(self.seconds()) as scope:
            yield
        if scope.cancelled_caught:
            raise OperationTimeout(f"{message}; {client.describe_connection()}")


NO_DEADLINE = Deadline(None)


class Retry:
    """The state of one retry loop: `except FolkmootError as error: await retry.after(error)`.

    Pass `is_established=False` for a request that has never succeeded. If its first attempt is
    refused or times out, the error is then raised instead of retried. `also` lists further
    exception types to retry.
    """

    __slots__ = ("_also", "_attempt", "_client", "_deadline", "is_established", "refusal")

    def __init__(
        self,
        client: SessionDriver[Any],
        deadline: Deadline,
        *,
        is_established: bool = True,
        also: tuple[type[Exception], ...] = (),
    ) -> None:
        self._client = client
        self._deadline = deadline
        self.is_established = is_established
        self.refusal = ""
        """The text of the error that is being retried. Empty if there is none, or if it is
        SessionExpired or OutcomeUnknown.
        """
        self._also = also
        self._attempt = 0

    def covers(self, error: BaseException) -> bool:
        """Whether this kind of error is retried."""
        if quota_wait_s(error) and self._client.waits_for_quota:
            return True
        is_established = self.is_established or self._attempt > 0
        return isinstance(error, self._also) or is_retried(error, is_established=is_established)

    def delay_after(self, error: BaseException) -> float:
        """Return the seconds until the next attempt. Raises `error` if that kind of error is not
        retried, or the deadline has passed.
        """
        delay_s = None
        if self.covers(error):
            jitter = self._client.random.random()
            delay_s = retry_delay(error, self._attempt, self._deadline.seconds(), jitter)
        if delay_s is None:
            try:
                raise error
            finally:
                del error  # a cycle through the traceback would keep the resource open
        if quota_wait_s(error):
            self._client.warn_of_quota(error)
        self._attempt += 1
        self.refusal = "" if isinstance(error, SESSION_ERRORS) else str(error)
        return delay_s

    async def after(self, error: BaseException) -> None:
        """Wait until the next attempt is due, and always yield to the event loop.

        Raises `error` if there is no next attempt, and the client's error if it has ended.
        """
        try:
            delay_s = self.delay_after(error)
        finally:
            del error  # as in `delay_after`
        await (self._client.sleep(delay_s) if delay_s else checkpoint())
        self._client.check_running()

    async def run(self, attempt: Callable[[], Awaitable[R]]) -> R:
        """Await `attempt()` until it succeeds or the policy gives up."""
        while True:
            try:
                return await attempt()
            except FolkmootError as error:
                await self.after(error)

    def succeeded(self) -> None:
        """Reset the backoff."""
        self._attempt, self.is_established, self.refusal = 0, True, ""


class QuotaRetry(Retry):
    """Repeats one step of a longer task while a rate quota refuses it, and raises other errors.

    Repeating the whole task instead would never finish if the task alone exceeds the quota.
    """

    __slots__ = ()

    def __init__(self, client: SessionDriver[Any]) -> None:
        super().__init__(client, NO_DEADLINE)

    def covers(self, error: BaseException) -> bool:
        """Whether a rate quota has refused the request, which was certainly not applied."""
        return quota_wait_s(error) > 0
