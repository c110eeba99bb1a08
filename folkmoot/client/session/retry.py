"""The retry policy for requests that the library repeats on its own.

Pure: no I/O, no clock, no randomness. It covers re-registrations after a lost session and the
`run` loops. Ordinary reads and writes report their errors to the caller.

    SessionExpired                              retry in the next session
    OutcomeUnknown                              retry
    Unavailable, StorageFull, OperationTimeout  back off, but report on a first registration
    LimitExceeded from a rate quota             the same, after the wait that the server names
    any other error, or the deadline passed     raise

Only requests that are safe to repeat may use it, because it retries an unknown outcome.
"""

from __future__ import annotations

from folkmoot.core.diagnostics.server_texts import OVER_RATE
from folkmoot.core.errors import PASSING, OperationTimeout, OutcomeUnknown, SessionExpired

FIRST_DELAY_S = 0.125
DELAY_MAX_S = 1.0
_FIRST_SLOW_DELAY_S = 1.0
SLOW_DELAY_MAX_S = 30.0
SESSION_ERRORS = (SessionExpired, OutcomeUnknown)
TRANSIENT_ERRORS = (*PASSING, OperationTimeout)


def quota_wait_s(error: BaseException) -> float:
    """Return how long a rate quota asks the client to wait, or 0 for any other error."""
    found = OVER_RATE.match(error)
    return min(float(found[1]), SLOW_DELAY_MAX_S) if found else 0.0


def is_retried(error: BaseException, *, is_established: bool) -> bool:
    """Whether to retry a request after `error`.

    A lost session or an unknown outcome is always retried. Other transient errors are retried only
    if `is_established`, so that a first registration reports them to its caller.
    """
    if quota_wait_s(error):
        return is_established
    return isinstance(error, TRANSIENT_ERRORS if is_established else SESSION_ERRORS)


def slower(delay_s: float) -> float:
    """Return the next retry delay for a failure that probably needs an operator: twice `delay_s`,
    kept between 1 and 30 seconds.
    """
    return min(max(2 * delay_s, _FIRST_SLOW_DELAY_S), SLOW_DELAY_MAX_S)


def retry_delay(
    error: BaseException, attempt: int, remaining_s: float | None, jitter: float
) -> float | None:
    """Return the seconds to wait before the next attempt, or None if the deadline has passed.

    `attempt` counts earlier failures in a row. `jitter` is a random number from 0 to 1.
    """
    if remaining_s == 0:
        return None
    if isinstance(error, SESSION_ERRORS):
        return 0.0  # the next attempt waits for the new connection or session anyway
    delay_s = min(FIRST_DELAY_S * 2.0 ** min(attempt, 16), DELAY_MAX_S) * (1 + jitter) / 2
    delay_s += quota_wait_s(error)
    return delay_s if remaining_s is None else min(delay_s, remaining_s)
