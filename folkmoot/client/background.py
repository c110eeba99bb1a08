"""The rule for loops that run without a caller, such as campaigns, callbacks and views.

- An error that can pass, or that an operator can resolve, is retried with backoff.
- Each kind of error is logged once, and again every ten minutes while it lasts.
- A permanent error ends the loop, and so does the end of its client, whatever error that causes.
- The reason is logged once, unless the application closed the loop or its cluster.

Loops that have a caller, such as the `run()` methods, use the base class `Retry` and raise instead.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Any

from folkmoot.client.deadline import NO_DEADLINE, Deadline, Retry
from folkmoot.client.session.retry import SESSION_ERRORS, slower
from folkmoot.core.diagnostics.reminder import FIRST_S, LONGEST_S, Reminder
from folkmoot.core.errors import (
    ClosedError,
    FolkmootError,
    GrantLost,
    LeaseLost,
    ResourceBroken,
    ResourceDeleted,
    SessionClosed,
    UsageError,
)
from folkmoot.runtime import loggers
from folkmoot.runtime.system.context_managers import acyclic_contextmanager

if TYPE_CHECKING:
    from folkmoot.client.driver import SessionDriver

CLOSED = (ClosedError, SessionClosed, StopAsyncIteration)
"""The errors that report a closed client or reader."""
_PERMANENT = (*CLOSED, LeaseLost, ResourceDeleted, ResourceBroken, UsageError)
STUCK_S = 60.0
"""How often the client checks for an application callback that has not returned. A stuck call is
logged after one to two intervals.
"""

logger = loggers.client


class BackgroundRetry(Retry):
    """The retries of one background loop, which `title` names in the log.

    Errors that `Retry` covers, including `also`, are retried within a second. For the others, the
    delay doubles from 1 to 30 seconds.
    """

    __slots__ = ("_logged_at", "_slow_delay_s", "_title", "_waited_s")

    def __init__(
        self, client: SessionDriver[Any], title: str, *, also: tuple[type[Exception], ...] = ()
    ) -> None:
        super().__init__(client, NO_DEADLINE, also=also)
        self._title = title
        self._slow_delay_s = self._waited_s = 0.0
        self._logged_at: dict[type, float] = {}
        """The value of `_waited_s` when each kind of error was last logged."""

    def covers(self, error: BaseException) -> bool:
        """Whether the loop continues after this error."""
        is_resolvable = isinstance(error, FolkmootError) and not isinstance(error, _PERMANENT)
        return not self._client.has_ended and (is_resolvable or super().covers(error))

    def delay_after(self, error: BaseException) -> float:
        """Log the error if that is due, and return the delay. Raises if the loop must end."""
        if self._client.has_ended:
            self._client.check_running()
        delay_s = super().delay_after(error)
        if not super().covers(error):
            delay_s = self._slow_delay_s = slower(self._slow_delay_s)
        is_due = self._waited_s >= self._logged_at.get(type(error), -LONGEST_S) + LONGEST_S
        if is_due and not isinstance(error, SESSION_ERRORS):  # the client logs those itself
            self._logged_at[type(error)] = self._waited_s
            logger.warning(
                "%s: %s; retrying", self._title, error, extra={"folkmoot_event": "retry"}
            )
        self._waited_s += delay_s
        return delay_s

    def succeeded(self) -> None:
        """Reset the backoff and the rate limit on logging."""
        super().succeeded()
        self._slow_delay_s = 0.0
        self._logged_at.clear()


def is_stopped_by_close(client: SessionDriver[Any], error: BaseException) -> bool:
    """Return whether an application's function raised `error` only because the client is closing or
    closed, or is handing its grants over to another client.
    """
    if isinstance(error, GrantLost):
        is_leaving = client.leaving is not None or client.is_ending or client.has_ended
        is_only_loss = isinstance(error.__cause__, GrantLost) or not isinstance(
            error.__cause__, Exception
        )
        return is_leaving and is_only_loss and error.cause in ("closed", "handed over")
    return isinstance(error, ClosedError | SessionClosed) and client.has_ended


def report_end(
    client: SessionDriver[Any], title: object, error: BaseException | None
) -> Exception | None:
    """Log and return why a loop has ended. Returns None if the application ended it.

    `error` is the exception that ended the loop, which may be a cancellation.
    """
    reason: Exception | None = client.failure
    if isinstance(error, SystemExit):
        # At exit, SystemExit is the normal way to stop threads.
        if not (client.is_ending or client.has_ended):
            reason = ClosedError(f"its function called sys.exit({error.code!r}): return instead")
            reason.__cause__ = error
    elif reason is None and isinstance(error, Exception) and not isinstance(error, CLOSED):
        reason = error
    if reason is not None:
        trace = None if isinstance(reason, FolkmootError) else reason
        fields = {"folkmoot_event": "ended"}
        logger.error("%s has ended: %s", title, reason, exc_info=trace, extra=fields)
    return reason


class Periodic:
    """Calls a function from the client's loop at an interval, during a `with` block."""

    def __init__(
        self, client: SessionDriver[Any], interval_s: float, function: Callable[[], object]
    ) -> None:
        self._client, self._interval_s = client, interval_s
        self._function: Callable[[], object] | None = function

    def __enter__(self) -> None:
        self._client.check_running()
        self._client.expire_after(self, self._interval_s)

    def __exit__(self, *error: object) -> None:
        self._function = None

    @property
    def done(self) -> bool:
        """Whether the block has ended."""
        return self._function is None

    def run_out(self) -> None:
        """Call the function, and schedule the next call."""
        if self._function is not None:
            self._function()
            self._client.expire_after(self, self._interval_s)


def stuck_calls_reported(
    client: SessionDriver[Any], title: object, effect: str, argument: Callable[[], object]
) -> Periodic:
    """Return a context manager that logs one warning for each call that does not return.

    `argument` returns the argument of the application's call in progress, or None. A call counts as
    stuck if two polls in a row, STUCK_S apart, see the same object. Polling avoids a timer for each
    call.
    """
    seen: object = None
    rounds = 0

    def check() -> None:
        nonlocal seen, rounds
        current = argument()
        seen, rounds = current, rounds + 1 if current is seen else 0
        if current is not None and rounds == 1:
            client.warn(
                f"{title} has not returned for over {STUCK_S:g} s, {effect}: give its blocking "
                "calls a timeout"
            )

    return Periodic(client, STUCK_S, check)


@acyclic_contextmanager
def starting(
    client: SessionDriver[Any], what: str, deadline: Deadline, retry: Retry
) -> Iterator[None]:
    """Apply a deadline to the start of a view or callback, and log why it is waiting.

    `what` begins the messages, and has the form "X was not loaded". `retry` is the `Retry` that the
    `with` block uses, whose latest error is logged as the reason for the wait.
    """
    client.check_running()
    began = client.now()
    reminder = Reminder.after_a_while(began)

    def remind() -> None:
        if reminder.is_due(client.now()):
            logger.warning(
                "%s within %.0f s, and is still waiting (timeout= limits the wait); %s",
                *(what, client.now() - began, retry.refusal or client.describe_connection()),
                extra={"folkmoot_event": "waiting"},
            )

    with Periodic(client, FIRST_S, remind), deadline.limit(f"{what} within the timeout", client):
        yield
