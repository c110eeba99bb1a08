"""Rate limiters."""

from typing import Annotated

from fastapi import Query
from typing_extensions import TypedDict

import folkmoot
from folkmoot.gateway.binding import Caller, router_for
from folkmoot.gateway.call import Call
from folkmoot.gateway.problems import Problem
from folkmoot.gateway.schemas import (
    DURATION_MAX_S,
    Count,
    EffectiveSettings,
    Name,
    Wait,
)

router = router_for("rate-limiters")


class Allowed(TypedDict):
    """`settings` has the limiter's actual `rate`, `per` and `burst`."""

    settings: EffectiveSettings


@router.post("/{name}/acquire")
async def acquire_rate(
    call: Caller,
    name: Name,
    rate: Annotated[float, Query(gt=0, le=1 << 30)],
    per: Annotated[float, Query(ge=0.001, le=DURATION_MAX_S)] = 1,
    burst: Annotated[int | None, Query(ge=1, le=1 << 30)] = None,
    count: Count = 1,
    wait: Wait = 0,
) -> Allowed:
    """Take `count` permits, or fail with 429. A new limiter allows `rate` every `per` seconds."""
    # Use the settings as they are stored: a fractional rate becomes a whole one with another
    # period.
    stored = folkmoot.RateLimiter.configuration(rate, per, burst)
    rate, per = stored["rate"], stored["per_ms"] / 1000
    limiter = call.cluster.rate_limiter(name, rate=rate, per=per, burst=burst)
    _, settings = await call.gateway.resource_settings.after(
        _acquire(call, limiter, count, wait), limiter, rate=rate, per=per, burst=burst
    )
    return {"settings": settings}


async def _acquire(call: Call, limiter: folkmoot.RateLimiter, count: int, wait: float) -> None:
    try:
        await limiter.acquire_nowait(count)
        return None
    except folkmoot.Unavailable as error:
        if isinstance(error.__cause__, folkmoot.OutcomeUnknown):  # permits may have been used
            raise error.__cause__ from None
        raise
    except folkmoot.WouldBlock as error:
        delay_s = error.retry_after or 0
    if delay_s <= wait:
        # A cancelled wait does not always return its reserved permits, so its outcome is unknown.
        with call.client.waiters.hold(), call.interruptible("unknown"):
            try:
                return await limiter.acquire(count, timeout=wait)
            except folkmoot.OperationTimeout as error:
                if error.applied != "no":
                    raise
    detail = f"rate limiter {limiter.name!r} has too few permits: retry in {delay_s:g} s"
    raise Problem(429, "rate_limited", detail, retry_after=delay_s)
