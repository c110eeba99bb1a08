"""Acquires grants for HTTP callers. Each belongs to a lease, so the gateway keeps nothing.

The lease is the caller's, or else one that is created for the grant and ends with it. The gateway
automatically renews only the latter, and only until it responds to the request.
"""

import asyncio
import math
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from functools import partial
from typing import Any, Generic, Literal, TypeVar

import attrs

import folkmoot
from folkmoot.api import detached_grants
from folkmoot.api.detached_grants import DetachedGrant
from folkmoot.gateway.call import Call
from folkmoot.gateway.problems import Problem, applied_of, grant_lost, invalid
from folkmoot.gateway.schemas import Granted, Leased, Validity
from folkmoot.runtime.system.context_managers import acyclic_contextmanager

S = TypeVar("S")
G = TypeVar("G", bound=folkmoot.Grant)

DEFAULT_TTL_S = 10.0
_WAITING_TTL_MIN_S = 1.0
"""The minimum TTL with which a waiter's lease is renewed. A shorter TTL would flood the Raft log
with renewals, and a brief pause would cost the waiter its place in the queue.
"""
_STALE_SHARE = 0.05
"""If an acquisition takes more than this fraction of the TTL, the lease's validity is refreshed
before the response.
"""
_CLOCK_DRIFT = 0.001
"""The tolerated difference between the rates of the caller's clock and ours."""


@attrs.frozen
class Options:
    """The options that all acquisitions share."""

    wait_s: float
    ttl_s: float | None
    lease_id: str | None
    keep_place: bool = False
    request_key: str | None = None
    is_exclusive: bool = attrs.field(default=True, kw_only=True)
    """Whether a lease can hold only one grant of this resource, as is the case for a lock."""

    def __attrs_post_init__(self) -> None:
        if self.lease_id is None and (self.keep_place or self.request_key is not None):
            name = "keep_place" if self.keep_place else "request_key"
            raise invalid(f"`{name}` continues a request of a lease: pass `lease` as well")
        if self.lease_id is not None and self.ttl_s is not None:
            raise invalid("a grant ends with its `lease`: omit `ttl`, and renew the lease")
        if self.keep_place and not self.is_repeatable:
            raise invalid("`keep_place` needs a `request_key`, by which the next poll continues")

    @property
    def is_repeatable(self) -> bool:
        """Whether the caller can get the same grant by sending the request again."""
        return self.lease_id is not None and (self.is_exclusive or self.request_key is not None)


@attrs.frozen
class Acquisition(Generic[S]):
    """One request for a grant or a registration."""

    call: Call
    options: Options
    obtain: Callable[[folkmoot.Lease, float], Awaitable[S]]
    """Acquires the grant for the given lease, waiting for at most the given number of seconds."""
    detach: Callable[[S, folkmoot.Lease, float | None], DetachedGrant]

    async def run(self) -> tuple[S, Leased]:
        """Wait for the grant, and return it with the ID and validity for the HTTP response."""
        call, options, began = self.call, self.options, time.monotonic()
        ttl_s = None
        with call.client.waiters.hold(options.wait_s > 0), call.interruptible(withdraws=True):
            if options.lease_id is None:
                ttl_s = capped(call, options.ttl_s, DEFAULT_TTL_S)
                lease, subject = await self._with_own_lease(ttl_s)
            else:
                with repeatable(applied="no"):
                    lease = call.lease or await call.cluster.find_lease(options.lease_id)
                subject = await self.obtain(lease, options.wait_s)
            grant = self.detach(subject, lease, ttl_s)
        if time.monotonic() - began > _STALE_SHARE * lease.ttl:
            await self._refresh(grant)
        # A caller that has disconnected and cannot repeat the request will never learn the grant's
        # ID. It could not release the grant, so release it here.
        if call.disconnected.done() and not options.is_repeatable:
            await grant.release()
            raise call.interruption()
        return subject, {"id": grant.id, **validity(call, lease, ttl_s)}

    async def _with_own_lease(self, ttl_s: float) -> tuple[folkmoot.Lease, S]:
        """Create a lease, and acquire the grant for it.

        If the lease expires first, as in an outage, retry with a new lease: at least once, and then
        until the request's wait is over. After that, raise Unavailable.
        """
        wait_until = time.monotonic() + self.options.wait_s
        with suppress(_Lapsed):
            return await self._attempt(ttl_s, wait_until)
        while True:
            with suppress(_Lapsed):
                return await self._attempt(max(ttl_s, _WAITING_TTL_MIN_S), wait_until)
            if time.monotonic() >= wait_until:
                raise folkmoot.Unavailable(
                    f"the cluster did not answer within ttl={ttl_s:g}: retry, or pass a longer one"
                )

    async def _attempt(self, ttl_s: float, wait_until: float) -> tuple[folkmoot.Lease, S]:
        cluster = self.call.cluster
        with repeatable(applied="no"):
            lease = await cluster.lease(ttl_s)
        wait_s = max(0.0, wait_until - time.monotonic())
        renewals = None
        if wait_s:
            renewed_s = max(lease.ttl, _WAITING_TTL_MIN_S)
            renewals = asyncio.create_task(detached_grants.keep_renewing(cluster, lease, renewed_s))
        try:
            return lease, await self.obtain(lease, wait_s)
        except BaseException as error:
            detached_grants.revoke_nowait(cluster, lease)
            if not isinstance(error, folkmoot.LeaseLost):
                raise
            if error.cause == "revoked":
                raise grant_lost("an operator revoked the waiter's lease") from None
            raise _Lapsed from None
        finally:
            if renewals is not None:
                renewals.cancel()

    async def _refresh(self, grant: DetachedGrant) -> None:
        """Renew the lease if it was created for this grant, or else look up its current deadline.

        Errors are ignored, because the previous deadline remains valid.
        """
        lease = grant.lease
        timeout_s = max(lease.remaining / 2, _WAITING_TTL_MIN_S)
        with suppress(folkmoot.FolkmootError):
            if grant.ttl is None:
                await self.call.cluster.find_lease(lease.id, timeout=timeout_s)
            else:
                await lease.renew(grant.ttl, timeout=timeout_s)


class _Lapsed(Exception):
    """The lease that the gateway created for a grant expired before the grant arrived."""


async def acquire(
    call: Call, request: Callable[..., Awaitable[G]], options: Options, refusal: str, **details: Any
) -> tuple[G, Granted]:
    """Acquire a grant by calling `request`, a proxy's method. Return it and the response body.

    `refusal`, such as "lock 'a' is held", starts the error message if the wait times out. `details`
    are settings that later operations on the grant need; see `detached_grants.detach`.
    """

    async def obtain(lease: folkmoot.Lease, wait_s: float) -> G:
        try:
            return await request(timeout=wait_s, lease=lease, keep_place=options.keep_place)
        except folkmoot.OperationTimeout as error:
            if call.cluster.state is not folkmoot.ConnectionState.CONNECTED:
                raise
            advice = "retry, or pass a longer `wait`"
            if error.applied != "no":
                advice = "it may have been granted as the wait ended, so repeat the same request"
            elif options.keep_place:
                advice = "the lease keeps its place, so poll again"
            detail = f"{refusal} (wait={options.wait_s:g}): {advice}"
            raise Problem(409, "not_granted", detail, applied=applied_of(error)) from None

    detach = partial(detached_grants.detach, call.cluster, **details)
    grant, leased = await Acquisition(call, options, obtain, detach).run()
    return grant, {**leased, "token": grant.token, "fence": ".".join(map(str, grant.fence))}


async def named_lease(call: Call, lease_id: str | None) -> folkmoot.Lease | None:
    """Return the `lease=` argument for a write. The write fails if the lease has ended."""
    return None if lease_id is None else await detached_grants.lease_by_id(call.cluster, lease_id)


def capped(call: Call, ttl_s: float | None, default_s: float) -> float:
    """Return `ttl_s`, or else `default_s`, capped at the gateway's maximum TTL for a grant."""
    return min(ttl_s or default_s, call.gateway.settings.max_ttl_s)


def validity(call: Call, lease: folkmoot.Lease, at_most_s: float | None = None) -> Validity:
    """Return for how long the caller may rely on a lease."""
    waited_s = (time.monotonic() - call.received_at) * (1 - _CLOCK_DRIFT)
    valid_s = min(lease.remaining, at_most_s or math.inf)
    return {"valid_for": _round_down(valid_s), "waited": _round_down(waited_s)}


@acyclic_contextmanager
def repeatable(applied: Literal["no", "maybe"] = "maybe") -> Iterator[None]:
    """Report an unknown outcome as `Unavailable`, for a command that is safe to repeat.

    Pass `applied="no"` if the command only reads, or only prepares the request's real work.
    """
    try:
        yield
    except folkmoot.OutcomeUnknown as error:
        raise _unanswered(applied) from error


def _unanswered(applied: Literal["no", "maybe"]) -> folkmoot.Unavailable:
    error = folkmoot.Unavailable("the cluster did not answer in time: retry")
    error.applied = applied
    return error


def _round_down(seconds: float) -> float:
    return math.floor(seconds * 1000) / 1000
