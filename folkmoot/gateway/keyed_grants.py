"""Gives all copies of an acquisition the same grant.

A waiter's grant comes in a later log entry than its request, so the key cannot be recorded with the
request. Instead:

1. All copies acquire for one lease: the caller's, or one whose secret derives from the key. With
   one `request_key` too, they share a place in the queue, and then the grant.
2. A copy that gets the grant records it under the key, before it responds.
3. From then on, the key stops the commands of step 1. A copy only checks that the grant is held.

No caller knows of the grant before step 2, so none can have released it when step 1 is repeated.
"""

import asyncio
import functools
import inspect
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any

import folkmoot
from folkmoot.api import detached_grants
from folkmoot.api.idempotency import RECORDED, Key, Mode, with_lease, without_lease
from folkmoot.gateway.call import Call
from folkmoot.gateway.leases import DEFAULT_TTL_S, capped, repeatable, validity
from folkmoot.gateway.problems import Problem, problem_of
from folkmoot.gateway.schemas import Leased, parse_fence

Handler = Callable[..., Awaitable[Any]]

_UNRECORDED = frozenset({"id", "valid_for", "waited", "value"})
"""The fields of a response that are secret, change with time, or may be large."""
_WAITING_TTL_MIN_S = 1.0
_STALE_SHARE = 0.05


@functools.cache
def returns_grant(handler: Handler) -> bool:
    """Whether a handler responds with a grant."""
    fields = getattr(inspect.signature(handler).return_annotation, "__annotations__", {})
    return Leased.__annotations__.keys() <= fields.keys() and "lease" in _parameters(handler)


@functools.cache
def _parameters(handler: Handler) -> frozenset[str]:
    return frozenset(inspect.signature(handler).parameters)


async def acquire(call: Call, key: Key, handler: Handler, arguments: dict[str, Any]) -> Any:
    """Run a handler that returns a grant, or return the grant that another copy has got."""
    if "lease" not in arguments and (arguments.get("keep_place") or "request_key" in arguments):
        return await handler(call, **arguments)  # which refuses that
    if "request_key" in _parameters(handler):
        arguments = {"request_key": key.request_key} | arguments
    acquisition = _Acquisition(call, key, handler, arguments)
    try:
        return await acquisition.run()
    except folkmoot.CommandError as error:
        if error.code != RECORDED:
            raise
        recorded = key.recorded_in(error)
    return await acquisition.replay(recorded)


class _Acquisition:
    """One copy of a request for a grant."""

    def __init__(self, call: Call, key: Key, handler: Handler, arguments: dict[str, Any]) -> None:
        self._call, self._key, self._handler, self._arguments = call, key, handler, arguments
        self._began = time.monotonic()
        self._lease_id: str | None = arguments.get("lease")
        self._ttl_s: float | None = None
        """The TTL of the lease, if it is created for the grant."""
        if self._lease_id is None:
            self._ttl_s = capped(call, arguments.get("ttl"), DEFAULT_TTL_S)
            self._arguments = arguments | {"ttl": None}

    async def run(self) -> Any:
        """Acquire and record the grant. If a lease created for it ends first, use another."""
        if self._lease_id is not None:
            return await self._obtain(
                await detached_grants.lease_by_id(self._call.cluster, self._lease_id)
            )
        assert self._ttl_s is not None, "the grant has neither a lease nor a TTL"
        with suppress(folkmoot.LeaseLost):
            return await self._with_own_lease(self._ttl_s)
        while True:
            with suppress(folkmoot.LeaseLost):
                return await self._with_own_lease(max(self._ttl_s, _WAITING_TTL_MIN_S))
            if not self._wait_s():
                raise folkmoot.Unavailable(
                    f"the cluster did not answer within ttl={self._ttl_s:g}: retry, or pass a "
                    "longer one"
                )

    async def replay(self, recorded: list[Any]) -> Any:
        """Return the recorded response with its present validity, or fail if the grant is over."""
        number, fields, response, has_value = recorded
        self._call.lease = None
        lease_id = self._lease_id or self._key.lease_id(number)
        grant = await detached_grants.grant_by_id(self._call.cluster, with_lease(fields, lease_id))
        with repeatable():
            # A renewal fails unless the grant is held. The shortest one changes nothing of note.
            await grant.renew(detached_grants.LEASE_TTL_MIN_MS / 1000)
        if has_value:
            response["value"] = await self._value(lease_id, response["fence"])
        self._call.is_replayed = True
        return {"id": grant.id, **response, **validity(self._call, grant.lease, self._ttl_s)}

    def _wait_s(self) -> float:
        return max(0.0, self._began + float(self._arguments.get("wait", 0)) - time.monotonic())

    async def _with_own_lease(self, ttl_s: float) -> Any:
        call = self._call
        with repeatable(applied="no"):
            lease = call.lease = await self._key.share_lease(ttl_s)
        changes, renewals = {}, None
        if self._arguments.get("wait"):
            changes["wait"] = round(self._wait_s(), 1)
            renewals = asyncio.create_task(
                detached_grants.keep_renewing(call.cluster, lease, max(ttl_s, _WAITING_TTL_MIN_S))
            )
        try:
            return await self._obtain(lease, **changes)
        except (Problem, folkmoot.FolkmootError) as error:
            # If the caller may send a copy, that needs the lease. Otherwise the lease just expires.
            if not (call.disconnected.done() or problem_of(error).status >= 500):
                with suppress(folkmoot.FolkmootError):
                    self._key.discard_lease(lease)
            raise
        finally:
            if renewals is not None:
                renewals.cancel()

    async def _obtain(self, lease: folkmoot.Lease, **changes: float) -> Any:
        call, key, ttl_s = self._call, self._key, self._ttl_s
        with key.marking(Mode.GUARD):
            response = await self._handler(call, **self._arguments | changes | {"lease": lease.id})
        fields = without_lease(response["id"], ttl_s)
        kept = {name: one for name, one in response.items() if name not in _UNRECORDED}
        record = [lease.number, fields, kept, "value" in response]
        try:
            record = await key.record(record, lease, parse_fence(response.get("fence")))
        except folkmoot.Fenced:
            raise folkmoot.NotHeld("the grant ended before it could be returned") from None
        except folkmoot.LeaseLost:
            raise
        except folkmoot.FolkmootError as error:
            # The lease holds the grant, for a copy to return, unless the refusal ends the lease.
            if ttl_s is None or problem_of(error).status >= 500:
                error.applied = "maybe"
            raise
        if key.was_recorded:
            return await self.replay(record)
        if ttl_s is not None and time.monotonic() - self._began > _STALE_SHARE * ttl_s:
            with suppress(folkmoot.FolkmootError):  # the previous deadline remains valid
                await lease.renew(ttl_s, timeout=max(lease.remaining / 2, _WAITING_TTL_MIN_S))
        return {**response, "id": with_lease(fields, lease.id), **validity(call, lease, ttl_s)}

    async def _value(self, lease_id: str, fence: str) -> Any:
        """Return a queue item's value, by repeating the request only while the item is held."""
        try:
            with self._key.marking(Mode.FENCE, parse_fence(fence)):
                again = await self._handler(self._call, **self._arguments | {"lease": lease_id})
        except folkmoot.Fenced:
            raise folkmoot.NotHeld("the queue item is no longer held") from None
        return again["value"]
