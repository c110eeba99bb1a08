"""Rate limiters and quotas."""

from typing import Annotated, Literal

import anyio
from fastapi import Query, Response
from typing_extensions import TypedDict

import folkmoot
from folkmoot.gateway.binding import Caller, router_for
from folkmoot.gateway.call import Call
from folkmoot.gateway.problems import rate_limited
from folkmoot.gateway.schemas import (
    DURATION_MAX_S,
    EffectiveSettings,
    Name,
    Wait,
)
from folkmoot.gateway.values import dumps

router = router_for("rate-limiters")

Count = Annotated[int, Query(ge=1, le=1 << 53)]
Rate = Annotated[float, Query(gt=0, le=1 << 53, description="Permits per period or window.")]
Per = Annotated[
    float | None, Query(ge=0.001, le=DURATION_MAX_S, description="Seconds. The default is 1.")
]
Burst = Annotated[int | None, Query(ge=1, le=1 << 30, description="The default is `rate`.")]
Window = Annotated[
    Literal["day", "month"] | float | None,
    Query(description="Makes the limiter a quota: a calendar day or month, or seconds."),
]
Timezone = Annotated[
    str | None, Query(max_length=64, description="The IANA zone of a day or month, or else UTC.")
]


class Allowance(TypedDict):
    """What remains of a limit. `reset_after` is the seconds until all of it is available again."""

    limit: int
    remaining: int
    reset_after: float


class Permits(Allowance):
    """Permits that were taken. Pass `receipt` to refund some of them."""

    receipt: int


class Allowed(Permits):
    """`settings` has the limiter's actual settings, which `folkmoot configure` can override."""

    settings: EffectiveSettings


@router.post("/{name}/acquire", response_model=Allowed)
async def acquire_rate(
    call: Caller,
    name: Name,
    rate: Rate,
    per: Per = None,
    burst: Burst = None,
    window: Window = None,
    timezone: Timezone = None,
    count: Count = 1,
    wait: Wait = 0,
) -> Response:
    """Take `count` permits under this limit, or fail with 429. Both carry `RateLimit-*` headers."""
    limiter = call.cluster.rate_limiter(
        name, rate=rate, per=per, burst=burst, window=window, timezone=timezone
    )
    allowance, settings = await call.gateway.resource_settings.after(
        _acquire(call, call.client.keep_open(limiter), count, wait), limiter
    )
    body: Allowed = {**permits_of(allowance), "settings": settings}
    return Response(dumps(body), headers=allowance.headers, media_type="application/json")


@router.post("/{name}/allowance")
async def get_allowance(
    call: Caller,
    name: Name,
    rate: Rate,
    per: Per = None,
    burst: Burst = None,
    window: Window = None,
    timezone: Timezone = None,
) -> Allowance:
    """Return what remains under this limit, without taking a permit."""
    limiter = call.cluster.rate_limiter(
        name, rate=rate, per=per, burst=burst, window=window, timezone=timezone
    )
    return _remainder(await limiter.allowance())


@router.post("/{name}/refund", status_code=204)
async def refund_permits(
    call: Caller,
    name: Name,
    rate: Rate,
    receipt: Annotated[int, Query(ge=0, le=1 << 62)],
    count: Count,
    per: Per = None,
    burst: Burst = None,
    window: Window = None,
    timezone: Timezone = None,
) -> None:
    """Return `count` unused permits of an acquisition. Pass the limit that they were taken under.

    A quota takes them back only in the window that issued them. A repeated request counts again,
    unless it has an `Idempotency-Key`.
    """
    limiter = call.cluster.rate_limiter(
        name, rate=rate, per=per, burst=burst, window=window, timezone=timezone
    )
    await limiter.refund(folkmoot.Allowance(name, count, 0, 0, 0, receipt), count)


def permits_of(allowance: folkmoot.Allowance) -> Permits:
    """Return the JSON form of permits that were taken."""
    return {**_remainder(allowance), "receipt": allowance.receipt}


def _remainder(allowance: folkmoot.Allowance) -> Allowance:
    return {
        "limit": allowance.limit,
        "remaining": allowance.remaining,
        "reset_after": allowance.reset_after,
    }


async def _acquire(
    call: Call, limiter: folkmoot.RateLimiter, count: int, wait: float
) -> folkmoot.Allowance:
    try:
        return await _take(limiter, count)
    except folkmoot.RateLimited as error:
        refusal = error
    if call.key is not None:
        return await _poll(call, limiter, count, wait, refusal)
    if refusal.retry_after <= wait:
        # A cancelled wait does not always return its reserved permits, so its outcome is unknown.
        with call.client.waiters.hold(), call.interruptible("unknown"):
            try:
                return await limiter.acquire(count, timeout=wait)
            except folkmoot.OperationTimeout as error:
                if error.applied != "no":
                    raise
    raise rate_limited(refusal)


async def _poll(
    call: Call,
    limiter: folkmoot.RateLimiter,
    count: int,
    wait: float,
    refusal: folkmoot.RateLimited,
) -> folkmoot.Allowance:
    """Wait for permits without a place in the limiter's queue.

    A queued request gets its permits in a later log entry, which could not record the key.
    """
    end = anyio.current_time() + wait
    while anyio.current_time() + refusal.retry_after <= end:
        with call.client.waiters.hold(), call.interruptible():
            await anyio.sleep(refusal.retry_after)
        try:
            return await _take(limiter, count)
        except folkmoot.RateLimited as error:
            refusal = error
    raise rate_limited(refusal)


async def _take(limiter: folkmoot.RateLimiter, count: int) -> folkmoot.Allowance:
    try:
        return await limiter.acquire_nowait(count)
    except folkmoot.Unavailable as error:
        if isinstance(error.__cause__, folkmoot.OutcomeUnknown):  # permits may have been used
            raise error.__cause__ from None
        raise
