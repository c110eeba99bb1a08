"""Claims that belong to a lease, and how they are acquired.

Such a claim follows the same state table as any other (`claim.py`), but the session does not own
it. The session only carries its commands and events.

- The request number of an exclusive claim, or of one with a `request_key`, is derived from the
  lease, so any process can repeat the request. After a lost session, a waiter simply sends its
  request again.
- The end of a session releases nothing, so an interrupted release is repeated in the next session.
- Several calls may share one claim. Each call has a random *call ID*, which it sends when
  it requests or withdraws. The machine ignores the withdrawal of a grant that a different call has
  also requested.
"""

from __future__ import annotations

import hashlib
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, TypeVar
from weakref import ref

import attrs

from folkmoot.core import lazy_attrs
from folkmoot.core.client.deadline import GRACE_S, Deadline
from folkmoot.core.client.resource import Call, ResourceHandle, Undo
from folkmoot.core.errors import (
    CommandError,
    Fenced,
    LeaseLost,
    NotHeld,
    OperationTimeout,
    OutcomeUnknown,
    SessionExpired,
    UsageError,
)
from folkmoot.core.protocol.choice import CHOICE
from folkmoot.core.protocol.confirmation import WILL_CONFIRM_BIT
from folkmoot.core.protocol.lease_scope import LeaseScope
from folkmoot.core.session.claim_states import GRANTED, Input, State
from folkmoot.core.session.requests import EXPIRED, Ending
from folkmoot.core.types import Duration, check_text, seconds
from folkmoot.primitives.grants.acquire import Acquisition
from folkmoot.primitives.grants.claim import UNUSED, Claim, ClaimKind, ReleaseCommand
from folkmoot.primitives.grants.lease_state import REVOKED, LeaseState

R = TypeVar("R")

_REQUEST_BITS = 61
"""The number of random or hashed bits in a lease's request number. The next higher bit is always
set, which keeps these numbers far above those of sessions.
"""
_SESSION_LOST = SessionExpired, OutcomeUnknown


@lazy_attrs.frozen
class LeaseRequest:
    """One call's request on behalf of a lease."""

    lease: LeaseState
    number: int
    call_id: int
    is_shared: bool
    """Whether the request number is derived from the lease, so that other calls, from any process,
    can continue the same claim.
    """
    keeps_place: bool = False
    """Whether the claim stays in the queue when the call ends without a grant."""

    @classmethod
    def new(cls, lease: LeaseState, key: str | None, *, keeps_place: bool = False) -> LeaseRequest:
        """Create a request whose number is derived from the lease and `key`, or random for None."""
        random = lease.client.random
        number = random.getrandbits(_REQUEST_BITS)
        if key is not None:
            digest = hashlib.sha256(f"{lease.number}/{key}".encode(errors="surrogatepass")).digest()
            number = int.from_bytes(digest[:8]) >> (64 - _REQUEST_BITS)
        call_id = 1 + random.getrandbits(_REQUEST_BITS)
        # Promise to confirm the grant, so that the cluster drops the wait if the caller dies. A
        # wait with `keep_place` makes no such promise, because it is meant to outlast its caller.
        if not keeps_place:
            call_id |= WILL_CONFIRM_BIT
        return cls(lease, 1 << _REQUEST_BITS | number, call_id, key is not None, keeps_place)


class LeaseClaim(Claim):
    """This client's record of a request for a grant that a lease owns, instead of the session."""

    reopens = True
    renews = False

    def __init__(
        self, resource: ResourceHandle, kind: ClaimKind, request: LeaseRequest, part: int = 1
    ) -> None:
        kind = attrs.evolve(kind, outlives_its_client=False, withdraws_on_close=False)
        super().__init__(resource, kind, part=part)
        self.request, self.key = request, request.number
        self.lease = self._lifetime = request.lease
        self._period = self.lease.missed_deadlines
        self.scope: LeaseScope = self.lease.scope()
        # Normally, a task that loses a grant without noticing gets an error on its next write.
        # Disable that, because the task may have left this grant to another process.
        self.is_loss_reported = True
        self._is_released = False

    @property
    def opening_scope(self) -> LeaseScope:
        """The `fence=` value for requesting the claim. It names the lease and this call."""
        return self.lease.scope(call_id=self.request.call_id)

    @property
    def is_relied_on(self) -> bool:
        """Always false, because the holder of a lease's grant does not depend on the session."""
        return False

    def timeout_error(self, why: str = "") -> OperationTimeout:
        """Return the error that reports a timeout."""
        if self.request.keeps_place:
            text = (
                f"{self.title} was not granted in time; lease {self.lease.number} keeps its place"
            )
            return self.kind.timeout(text + why)
        return super().timeout_error(why)

    def open(self) -> None:
        """Register the claim with the client and the lease."""
        super().open()
        self.lease.add(self)
        if self.request.is_shared:
            self._forget_duplicates()

    def _forget_duplicates(self) -> None:
        """Discard the local claims of earlier calls for this grant, if no code refers to them.

        One is kept for each live task or thread, which may call `release()` without an argument.
        """
        kept: dict[object, LeaseClaim] = {}
        for other in self.client.requests.with_key(self.resource, self.key):
            if isinstance(other, LeaseClaim) and other.is_unobserved:
                who = other.requester[1]()
                callers = getattr(who, "is_alive", True) and who, other.creator and other.creator()
                if kept.setdefault(callers, other) is not other:
                    other.apply(Input.DETACH)

    @property
    def is_unobserved(self) -> bool:
        """Whether the claim is held outside a block, and its `Grant` was garbage-collected."""
        is_collected = self.handle is not None and self.handle() is None
        return is_collected and self.state is State.HELD and not self.has_block

    async def leave(self, command: ReleaseCommand | None = None) -> None:
        """Check the lease's deadline, then end the block and release the grant."""
        self.lease.notice_missed_deadline()
        await super().leave(command)

    def withdraw_wait(self) -> None:
        """Withdraw the request now, unless it was made with `keep_place`.

        The caller normally does so itself, but it may wake only after the client has closed.
        """
        if not self.request.keeps_place:
            self.withdraw_call()
        super().withdraw_wait()

    def withdraw_call(self) -> None:
        """Withdraw this call's request. If it was granted, and another call for the same lease has
        requested it too, the cluster keeps the grant.
        """
        scope = self.opening_scope if self.request.is_shared else self.scope
        self._send(*self.release_command(UNUSED), scope)

    # Called by the lease

    def on_missed_deadline(self) -> None:
        """Stop the claim's block or wait, because the lease's local deadline has passed.

        The lease may still be alive in the cluster, and may still own the grant.
        """
        if self.has_block:
            self.revoke(Ending(EXPIRED))
        elif self.state is not State.RELEASING:
            self.on_lease_ended(Ending(EXPIRED))

    def on_lease_ended(self, ending: Ending) -> None:
        """Fail the wait or report the grant as lost, unless this claim has already released it."""
        if not self._is_released:
            self.apply(Input.END, ending)
            self.decided.set_exception(self.lease.error(ending))

    def on_revoking(self) -> None:
        """End the claim before this client revokes the lease, unless a release is in progress."""
        if self.state is not State.RELEASING:
            self.on_lease_ended(Ending(REVOKED))

    # Called by the client's table of open requests

    def undo(self) -> None:
        """Release a revoked grant. Abandoned waits are withdrawn by `across_sessions` instead."""
        if self.ending is not None:
            self._send_release(UNUSED)

    def on_event(self, index: int, kind: str, payload: Any) -> None:
        """Apply an event, unless it concerns an earlier claim with the same request number."""
        call = self.call
        is_earlier = call is not None and not (call.answered and call.index <= index)
        if not (is_earlier or self._is_released):
            super().on_event(index, kind, payload)

    def on_interrupted(self) -> None:
        """Handle a lost session: make a waiter repeat its request. A holder is not affected."""
        self.needs_undo = True
        if self.state is State.WAITING:
            self.on_end(Ending(EXPIRED, 0, "its request is repeated in the next session"))

    def on_new_session(self) -> None:
        """If the claim is granted, ask whether the grant ended while the client had no session."""
        if self.state in GRANTED:
            _StillHeld(self).issue()

    def on_closing(self) -> None:
        """Withdraw a wait, unless it was made with `keep_place`. A grant stays with the lease."""
        if self.state is State.WAITING and not self.request.keeps_place:
            self.withdraw_call()
        super().on_closing()

    def _send_release(self, command: ReleaseCommand | None = None) -> None:
        if self.ending is not None and self.ending.cause == EXPIRED:
            # The lease may have expired only locally. Withdraw just this call's request, so that
            # the grant survives if another process has requested it too.
            self.withdraw_call()
            return
        operation, args = self.release_command(command)
        # A withdrawal identifies only the request number, which another process may have reused for
        # a newer grant. Fence the withdrawal, so that it can end only this grant.
        is_ambiguous = operation is self.kind.withdraw and self.request.is_shared and self.token
        self._send(operation, args, self.lease.scope(self.fence if is_ambiguous else None))

    def _send(
        self, operation: Callable[..., object], args: tuple[object, ...], scope: LeaseScope
    ) -> None:
        client, lease = self.client, self.lease
        until = client.now() + max(lease.remaining(), lease.ttl_s)
        self.release_call = call = _Release(self, until, operation.__name__, args, scope)
        call.issue()
        # The release continues in the background, but its caller waits for at most one session
        # timeout, and not at all if the grant is already lost.
        client.expire_after(call, 0.0 if self.ending else client.config.session_timeout_s)

    def released(self) -> None:
        """Record that this claim's release was applied, so later events do not count as a loss."""
        self._is_released = True

    def _unregister(self) -> None:
        super()._unregister()
        self.lease.discard(self)


class _Release(Undo):
    """A release or withdrawal that is resent if its session is lost, for at least one lease TTL."""

    __slots__ = ("_claim", "_command", "_may_be_applied", "_unanswered", "_until")

    def __init__(
        self,
        claim: LeaseClaim,
        until: float,
        name: str,
        args: tuple[object, ...],
        scope: LeaseScope,
    ) -> None:
        super().__init__(claim.resource, name, args, scope)
        self._claim, self._command = ref(claim), (name, args, scope)
        self._unanswered: LeaseClaim | None = claim
        """A strong reference to the claim, cleared on completion to break the reference cycle."""
        self._until, self._may_be_applied = until, False

    def finished(self) -> None:
        claim, self._unanswered, error = self._unanswered, None, self.error
        assert claim is not None, f"{self.describe()} finished twice"
        if isinstance(error, _SESSION_LOST) and claim.client.now() < self._until:
            again = _Release(claim, self._until, *self._command)
            again.waiter = self.waiter
            again._may_be_applied = self._may_be_applied or isinstance(error, OutcomeUnknown)
            again.issue()
        elif isinstance(error, LeaseLost):
            claim.lease.end(Ending(EXPIRED, self.index))
            self.waiter.set_result(None)
        elif (
            error is None
            or isinstance(error, Fenced)  # there is nothing left to withdraw
            or (self._may_be_applied and isinstance(error, NotHeld))
        ):
            claim.released()
            self.waiter.set_result(None)
        else:
            self.waiter.set_exception(error)

    def run_out(self) -> None:
        claim = self._claim()
        if claim is not None and claim.state is State.RELEASING and claim.ending is None:
            claim.client.warn(
                f"the release of {claim.title} is not confirmed yet: lease {claim.lease.number} "
                "keeps it until a server is reached or the lease expires"
            )
        self.waiter.set_exception(OutcomeUnknown(f"{self.describe()}: no answer"))


class _StillHeld(Undo):
    """Checks that a lease's grant is still held, and subscribes the new session to its events.

    The command is a withdrawal, fenced by the grant, with a call ID that no call has
    used. The machine lets only the call that requested a grant withdraw it, so the grant stays. The
    fence makes the command fail if the grant has ended.
    """

    __slots__ = ("_claim",)

    def __init__(self, claim: LeaseClaim) -> None:
        operation, args = claim.release_command(UNUSED)
        scope = claim.lease.scope(claim.fence, claim.request.call_id + 1)
        super().__init__(claim.resource, operation.__name__, args, scope)
        self._claim = claim

    def finished(self) -> None:
        claim = self._claim
        if isinstance(self.error, LeaseLost):
            claim.lease.end(Ending(EXPIRED, self.index))
        elif isinstance(self.error, Fenced) and claim.state in GRANTED:
            claim.apply(Input.END, Ending("ended while disconnected", self.index))


def request_for(
    lease: LeaseState,
    *,
    is_exclusive: bool,
    request_key: str | None = None,
    keep_place: bool = False,
) -> LeaseRequest:
    """Return the request for one `acquire` call on behalf of a lease.

    All of the lease's calls for an exclusive grant share a request number. For other grants, only
    calls with the same `request_key` do.
    """
    if request_key is not None:
        check_text(request_key, "request_key")
    key = "" if is_exclusive else None if request_key is None else f"key/{request_key}"
    if keep_place and key is None:
        raise UsageError(
            "keep_place=True needs request_key=, by which the next call continues this request"
        )
    return LeaseRequest.new(lease, key, keeps_place=keep_place)


async def obtain_claim(
    resource: ResourceHandle,
    kind: ClaimKind,
    request: LeaseRequest | None,
    send: Callable[[Claim, int | None], Call[Any]],
    timeout: Duration | None,
    *,
    grace_s: float = GRACE_S,
) -> Claim:
    """Acquire a claim for the lease of `request`, or for the session if `request` is None."""
    if request is not None:
        return await obtain_for_lease(resource, kind, request, send, timeout, grace_s=grace_s)
    claim = Claim(resource, kind)
    await Acquisition(claim, timeout, grace_s).obtain(partial(send, claim))
    return claim


async def obtain_for_lease(
    resource: ResourceHandle,
    kind: ClaimKind,
    request: LeaseRequest,
    send: Callable[[Claim, int | None], Call[Any]],
    timeout: Duration | None,
    *,
    part: int = 1,
    grace_s: float = GRACE_S,
) -> LeaseClaim:
    """Request a lease's claim with `send(claim, timeout_ms)`, and wait for the grant.

    If the session is lost meanwhile, repeat the request in the next session.
    """

    async def attempt(wait_s: float | None, sent: list[LeaseClaim]) -> LeaseClaim:
        claim = LeaseClaim(resource, kind, request, part)

        def ask(timeout_ms: int | None) -> Call[Any]:
            call = send(claim, None if request.keeps_place else timeout_ms)
            sent.append(claim)
            return call

        await Acquisition(claim, wait_s, 0.0 if request.keeps_place else grace_s).obtain(ask)
        return claim

    return await across_sessions(request.lease, kind, attempt, timeout)


async def across_sessions(
    lease: LeaseState,
    kind: ClaimKind,
    attempt: Callable[[float | None, list[LeaseClaim]], Awaitable[R]],
    timeout: Duration | None,
) -> R:
    """Await `attempt(timeout_s, sent)`, and repeat it after each lost session until the timeout.

    `attempt` appends each claim to `sent` once it has requested it. If the call fails or is
    cancelled, these claims are withdrawn, unless they were made with `keep_place`.
    """
    left = Deadline(timeout)
    lease.client.check_alone(f"acquiring with lease {lease.number}")
    if CHOICE.get():
        raise UsageError("wait_any() cannot wait on behalf of a lease: omit lease=")
    wait_s = None if timeout is None else seconds(timeout)
    sent: list[LeaseClaim] = []
    try:
        while True:
            await lease.ensure_live(Deadline(None if wait_s == 0 else wait_s))
            try:
                return await attempt(wait_s, sent)
            except (kind.timeout, *_SESSION_LOST):
                # If time remains, then the session ended or another call withdrew the shared claim,
                # so request it again.
                if (wait_s := left.seconds()) == 0:
                    raise
                sent = _possibly_applied(sent)
    except BaseException:
        for claim in sent:
            if claim.call is not None and isinstance(claim.call.error, LeaseLost):
                lease.end(Ending(EXPIRED, claim.call.index))
        for claim in _possibly_applied(sent):
            _give_up(claim)
        raise


def retract(claim: Claim) -> None:
    """Withdraw a lease's grant that never reached its caller, if other calls can share the grant.

    Unlike a release, this keeps the grant if another call has also requested it. Only exclusive
    grants and those with a `request_key` can be shared. For other claims, do nothing.
    """
    if isinstance(claim, LeaseClaim) and claim.request.is_shared and claim.state is State.HELD:
        claim.apply(Input.GIVE_UP)
        _give_up(claim)


def _possibly_applied(sent: list[LeaseClaim]) -> list[LeaseClaim]:
    """Return the latest claim on each resource that the cluster has not refused."""
    kept = (one for one in sent if not (one.call and isinstance(one.call.error, CommandError)))
    return list({one.resource: one for one in kept}.values())


def _give_up(claim: LeaseClaim) -> None:
    if claim.request.keeps_place or claim.lease.ending is not None:
        return
    # With any other cause, the claim has already been removed or withdrawn.
    if claim.ending is None or claim.ending.cause == EXPIRED:
        claim.withdraw_call()
