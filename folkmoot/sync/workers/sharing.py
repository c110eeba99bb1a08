"""One client for all unpickled copies of a cluster in a process.

A pool unpickles its arguments for every job. Copies with equal addresses and settings therefore
share a session, and each copy is a `Member` of it. A member records the requests that its calls
open, so that closing it ends those and no others.

Some state can only end with the session, such as a key written with `owned=True`. When a member
that wrote any is closed, the session is *retired*: it accepts no new member, and closes as soon as
the remaining ones are idle. Those then continue in a new session, as they would after a fork.

Any thread can add a member, or remove one that made no call. All else happens in the event loop.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from contextvars import Context, ContextVar
from typing import Any, TypeVar
from weakref import WeakKeyDictionary, WeakValueDictionary

from folkmoot.api.closing import Closing
from folkmoot.api.cluster import Cluster as AsyncCluster
from folkmoot.client.driver import CLOSE_TIMEOUT_S
from folkmoot.client.resource import ResourceHandle
from folkmoot.client.session.claim_states import State
from folkmoot.client.session.requests import CLOSED, Ending, Request
from folkmoot.core.errors import ClosedError, FolkmootError, SessionClosed, UsageError
from folkmoot.core.types import ConnectionState
from folkmoot.primitives.coordination.double_barrier import DoubleBarrier
from folkmoot.primitives.grants.claim import Claim
from folkmoot.primitives.grants.drain import claims_among, guards_of
from folkmoot.primitives.grants.lease_state import LeaseState
from folkmoot.primitives.watching.feed import Feed
from folkmoot.sync.cluster import ClusterBase, Session
from folkmoot.sync.runtime import thread

R = TypeVar("R")

LINGER_S = 10.0
"""How long a shared session stays open after the last unpickled cluster that used it was garbage
collected, so that a process pool's next job can reuse it.
"""

_MEMBER: ContextVar[Member | None] = ContextVar("folkmoot_member", default=None)
"""The unpickled copy of a cluster on whose behalf the current task runs, if any."""
_SHARES: WeakValueDictionary[object, _Share] = WeakValueDictionary()


class _Share:
    """A session, and the unpickled copies of a cluster that share it."""

    def __init__(self, cluster: AsyncCluster) -> None:
        self.session = Session(cluster)
        self.members: set[Member] = set()
        """The copies of the cluster that are open and have not moved to another session."""
        self.owners: WeakKeyDictionary[Request, Member] = WeakKeyDictionary()
        self.is_retired = False
        self._linger: asyncio.TimerHandle | None = None
        cluster.client.requests.on_add = self._record

    @property
    def accepts_members(self) -> bool:
        session = self.session
        has_ended = session.is_started and session.cluster.state is ConnectionState.CLOSED
        return not (self.is_retired or session.has_failed or has_ended)

    def _record(self, request: Request) -> None:
        # No single copy of the cluster owns a `Feed` or a `LeaseState`. They serve the whole
        # client, and end with their last user.
        if (member := _MEMBER.get()) is not None and not isinstance(request, Feed | LeaseState):
            self.owners.setdefault(request, member)
            member.note_request(request)

    def is_busy_besides(self, member: Member | None) -> bool:
        """Return whether closing the session could disturb any cluster copy other than `member`."""
        others = self.members - {member}
        in_transaction = bool(others and self.session.cluster.client.transactions)
        return in_transaction or any(other.is_busy for other in others)

    def close_if_unused(self) -> None:
        """Close the session if it is retired (takes no new cluster copies) and its copies are idle.

        A session that is not retired closes after it has had no copies for `LINGER_S`.
        """
        if self.is_retired and not self.is_busy_besides(None):
            self.members.clear()
            thread.run_later(self.session.close)
        elif not self.members:
            if self._linger is not None:
                self._linger.cancel()
            loop = asyncio.get_running_loop()
            self._linger = loop.call_later(LINGER_S, self._expire, context=Context())

    def _expire(self) -> None:
        if not self.members:
            self.is_retired = True
            self.close_if_unused()


class Member(Session):
    """One unpickled cluster's view of a session that it shares with other copies."""

    def __init__(self, cluster: AsyncCluster) -> None:
        key = thread.this_process(), cluster._description()  # noqa: SLF001
        share = _SHARES.get(key)
        if share is None or not share.accepts_members:
            share = _SHARES[key] = _Share(cluster.again())
        super().__init__(share.session.cluster)
        self._share = share
        self._calls: set[thread.Call[Any]] = set()
        self._has_session_state = False
        self._is_used = self._is_closing = self._has_ended = False
        share.members.add(self)
        # The event loop may have closed the session to new copies since the check above.
        if share.is_retired:
            share.members.discard(self)

    @property
    def is_started(self) -> bool:
        """Whether the shared client runs."""
        return self._share.session.is_started

    @property
    def is_direct(self) -> bool:
        """Always false: calls must not bypass `perform()`.

        Several unpickled `Cluster` objects share the session, and `perform()` records which of them
        made each call.
        """
        return False

    @property
    def must_be_replaced(self) -> bool:
        """Whether this cluster copy is open, but its session has dropped it or failed to start."""
        share = self._share
        return not self.is_closed and (self not in share.members or share.session.has_failed)

    @property
    def state(self) -> ConnectionState:
        """The state of the shared session, or `CLOSED` once this copy of the cluster is closed."""
        return ConnectionState.CLOSED if self._has_ended else self.cluster.state

    @property
    def is_busy(self) -> bool:
        """Whether this copy of the cluster has a call in flight or an open request, or may have
        created state that lasts as long as the session, such as a key with `owned=True`.
        """
        return bool(self._calls or self._has_session_state or self.requests())

    def shares_with(self, other: Session) -> bool:
        """Return whether `other` is a copy of the cluster that uses the same session."""
        return other in self._share.members

    def transfer(self, request: Request, successor: Member) -> None:
        """Give a request to another copy of the cluster, so that it survives this copy's close.

        `successor` joins this session. It must be unused, or be a member already.
        """
        successor._share.members.discard(successor)
        successor._share, successor.cluster, successor._is_used = self._share, self.cluster, True
        self._share.members.add(successor)
        self._share.owners[request] = successor

    def requests(self) -> list[Request]:
        """Return the open requests, such as claims and watches, that this cluster copy owns."""
        owners = self._share.owners
        return [one for one in self.cluster.client.requests.all() if owners.get(one) is self]

    def note_proxy(self, proxy: object) -> None:
        """If the proxy's resource may keep per-session state, record that the shared session has to
        end after this copy of the cluster is closed.

        That applies to a double barrier, and to a custom machine with a `session_ended` hook.
        """
        handle = proxy if isinstance(proxy, ResourceHandle) else getattr(proxy, "_resource", None)
        hook = getattr(getattr(handle, "machine", None), "session_ended", None)
        is_custom = hook is not None and not hook.__module__.startswith("folkmoot.")
        if is_custom or isinstance(proxy, DoubleBarrier):
            self.note_session_state()

    def note_session_state(self) -> None:
        """Record that this copy of the cluster may own state that ends only with the session.

        After the copy is closed, the session ends as soon as the other copies are idle.
        """
        self._has_session_state = True

    def _stop_acquiring(self) -> None:
        """Interrupt this copy's waits for grants, and refuse new ones except in a holder's cleanup.

        Otherwise loops such as `queue.run()` would keep acquiring during the close.
        """
        if not self._is_closing:
            self._is_closing = True
            for claim in claims_among(self.requests()):
                if claim.state is State.WAITING:
                    self._end_wait(claim.requester[1]())

    def note_request(self, request: Request) -> None:
        """Interrupt a call that requests a grant while this copy of the cluster is closing.

        A thread that is cleaning up under another grant may still acquire.
        """
        if self._is_closing and isinstance(request, Claim):
            caller = request.requester[1]()
            if not self._is_cleaning_up(caller):
                self._end_wait(caller)

    def _end_wait(self, caller: object) -> None:
        for call in tuple(self._calls):
            if call.caller is caller and not call.is_calling_back:
                call.interrupt(_closed_error())

    def _is_cleaning_up(self, caller: object) -> bool:
        claims = claims_among(self.cluster.client.requests.all())
        return any(guard.may_be_cleaning_up for guard in guards_of(caller, claims))

    def monopolize(self) -> None:
        """Move the cluster's other copies to a new session. Raises UsageError if one is busy."""
        if self._share.is_busy_besides(self):
            raise UsageError(
                f"{self.cluster!r} shares its session with another unpickled copy that is in use: "
                "close that copy first, or open this cluster with folkmoot.sync.open()"
            )
        self._share.is_retired, self._share.members = True, {self}
        # Count as busy, or this copy too would move to a new session once it is idle.
        self.note_session_state()

    async def perform(self, function: Callable[[], Awaitable[R]], *, is_cleanup: bool) -> R:
        """Start the shared client, and await `function()` on behalf of this copy of the cluster.

        Raises `ClosedError` if the copy has been closed, except for a cleanup on a copy that was
        used.
        """
        share, call = self._share, thread.present_call()
        if self._has_ended or (self.is_closed and not self._is_used):
            if is_cleanup and self._is_used:
                return await function()
            raise ClosedError("this copy of the cluster is closed: unpickle or open another")
        _MEMBER.set(self)
        self._is_used = True
        self._calls.add(call)
        try:
            if not self.is_started:
                await self.start()
            return await function()
        finally:
            self._calls.discard(call)
            if share.is_retired:
                share.close_if_unused()

    async def start(self) -> None:
        """Start the shared client."""
        await self._share.session.start()

    async def close(self) -> None:
        """Close this copy of the cluster, and the shared session too if no other copy is open.

        If this copy may own per-session state, the session also closes once the others are idle.
        """
        await self._end(keeps_session=bool(self._share.members - {self}))

    def on_collected(self) -> None:
        """Close this garbage-collected copy of the cluster, without waiting.

        The session stays open for the next copy, unless this one may own per-session state or the
        session already refuses new copies.
        """
        if thread.this_process().thread is None:
            self._share.members.discard(self)
        thread.run_later(lambda: self._close_collected(lambda: self._end(keeps_session=True)))

    async def _end(self, *, keeps_session: bool) -> None:
        share = self._share
        self.is_closed = True
        try:
            if self in share.members and not self._has_ended:
                share.is_retired |= self._has_session_state or not keeps_session
                if share.is_retired and not share.is_busy_besides(self):
                    share.members = {self}
                    await share.session.close()
                else:
                    await self._end_requests()
        finally:
            self._has_ended = True
            if self in share.members:
                share.members.remove(self)
                share.close_if_unused()

    async def _end_requests(self) -> None:
        # Pass no clients to pause, because the cluster's other copies must still be able to
        # acquire.
        closing = Closing(self.requests, (), self.closers)
        self._stop_acquiring()
        closing.exclude_caller()
        await closing.end_holders()
        self._has_ended = True
        requests = self.requests()
        for request in requests:
            self._end_request(request)
        for call in tuple(self._calls):
            call.interrupt(_closed_error())
        if any(isinstance(one, Claim) or one.call is not None for one in requests):
            await self._flush()

    def _end_request(self, request: Request) -> None:
        if isinstance(request, Claim) and request.scope is not None:
            request.on_closing()  # the grant stays with its lease
        elif not (isinstance(request, Claim) and request.state is State.RELEASING):
            self.cluster.client.requests.cancel(request)
            request.on_end(Ending(CLOSED, 0, "closed by the client"))

    async def _flush(self) -> None:
        """Wait briefly until the cluster has applied this copy's withdrawals and releases.

        Commands are applied in order, so it is enough to send a no-op and await its response.
        """
        client = self.cluster.client
        with suppress(FolkmootError), client.transactions.allowing_writes():
            await client.directory.command("choice_over", 0, timeout=CLOSE_TIMEOUT_S)


def _closed_error() -> SessionClosed:
    return SessionClosed("this copy of the cluster was closed during the call")


def copy_of(kind: type[ClusterBase], cluster: AsyncCluster) -> ClusterBase:
    """Rebuild a blocking cluster from its unpickled async cluster.

    Pickles refer to this function by module and name, so it must not be moved or renamed.
    """
    return kind(cluster, Session if cluster.is_embedded else Member)


async def retire_all() -> None:
    """Make clusters that are unpickled from now on use new sessions.

    Each existing shared session closes as soon as the copies that use it are idle.
    """
    for share in list(_SHARES.values()):
        if share.session.process is thread.this_process():
            share.is_retired = True
            share.close_if_unused()
