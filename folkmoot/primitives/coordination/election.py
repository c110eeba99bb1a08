"""Leader election for applications. `election_machine.py` is the server side.

A term in this module is one candidate's period of leadership, and is unrelated to Raft's terms.

Guarantees:

* At any log index, at most one candidate leads. Each term has a higher fencing token than the last.
* Candidates are elected by priority, and then in order of arrival, unless one is promoted. A new
  candidate with a higher priority overtakes waiting candidates, but never displaces the leader.
* The queue is replicated, so it survives a failover. A candidate leaves it on cancellation, on its
  timeout (in log time), or when its session or lease ends.
* A term ends by resignation, by eviction, or with its session or lease. The same log entry elects
  the first waiting candidate. If an ended session had thousands of resources open, a later entry
  may do so.
* If the session is about to expire, code under `lead()` or `run()` is cancelled before the cluster
  can elect a candidate of another session. `lead()` then raises `LeadershipLost`.
* `Election.resign()` and `transfer_to()` also cancel the leader's code first, and the successor is
  elected when that code has exited. `evict()` does not wait, so that it can remove a stuck leader.

A write that a leader has sent to another system may arrive after its term has ended. Send the token
with each write, so that the receiver can reject it. For Folkmoot's own writes, pass `fence=term`.
"""

from __future__ import annotations

import inspect
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, Generic, Self, TypeVar, Unpack

from folkmoot.client import call_hook
from folkmoot.client.deadline import NO_DEADLINE, Deadline, Retry
from folkmoot.client.first_call import (
    checks_sizes,
    local_limit_noted,
)
from folkmoot.client.resource import Call, Operation, Undo
from folkmoot.client.session.requests import EXPIRED, Ending
from folkmoot.core import lazy_attrs
from folkmoot.core.diagnostics.usage_hints import answers_guesses, refuses_with
from folkmoot.core.errors import (
    ElectionTimeout,
    FolkmootError,
    LeadershipLost,
    LimitExceeded,
    NotHeld,
    UsageError,
)
from folkmoot.core.public_names import publish
from folkmoot.core.types import Duration, integer
from folkmoot.primitives.base.direct_marks import direct
from folkmoot.primitives.base.grant_proxy import held_words
from folkmoot.primitives.base.options import OMITTED, ReadOptions, selection
from folkmoot.primitives.base.proxy import Proxy
from folkmoot.primitives.coordination._candidacy import Candidacy, Nomination, warn_unstarted
from folkmoot.primitives.coordination.election_machine import (
    CANDIDATES,
    ElectionMachine,
    ElectionState,
    Reign,
    Waiting,
)
from folkmoot.primitives.coordination.election_view import ElectionView
from folkmoot.primitives.grants.acquire import held_by_client
from folkmoot.primitives.grants.claim import Claim
from folkmoot.primitives.grants.enclosing import EnclosingGrants
from folkmoot.primitives.grants.guarded_grant import (
    Grant,
    Guarded,
    call_with,
    check_function,
    is_caused_by_loss,
)
from folkmoot.primitives.grants.lease import Lease, lease_request, wait_until_renewed
from folkmoot.primitives.grants.lease_claim import obtain_claim
from folkmoot.primitives.values.encoding import Codec, CodecName, Encoded, Values, values_of
from folkmoot.primitives.watching.callbacks import Watchable, check_callback
from folkmoot.primitives.watching.watch import Resync, Watch
from folkmoot.runtime.backend import IN_CALLBACK

if TYPE_CHECKING:
    from folkmoot.client.client import ResourceHandle

V = TypeVar("V")
R = TypeVar("R")

_RELEASE_S = 2.0
"""The most seconds that `resign` waits for the release of a leadership held outside a block."""


@lazy_attrs.frozen
class Leader(Generic[V]):
    """A current or former leader."""

    token: int
    """Fencing token of the leadership term."""
    value: V | None
    """The value that the leader published, or `None`."""
    since: float
    """Log time at which the term began, in seconds."""
    session: int
    client: str
    """The name of the session's client."""
    number: int
    """The leader's candidate number."""


@lazy_attrs.frozen
class Candidate(Generic[V]):
    """A candidate waiting to be elected."""

    number: int
    """Identifies the candidate in `promote()`, `transfer_to()`, `evict()` and `resign()`."""
    value: V | None
    priority: int
    since: float
    """Log time at which the candidate joined the queue, in seconds."""
    session: int
    client: str


@lazy_attrs.frozen
class ElectionDescription(Generic[V]):
    """The leader and candidates of an election."""

    leader: Leader[V] | None
    candidates: tuple[Candidate[V], ...]
    """The first waiting candidates, in order. Long queues are truncated."""
    waiting: int
    """Total number of waiting candidates."""
    time: float
    """Log time of the latest entry, in seconds. It lags a few seconds on an idle cluster."""


@lazy_attrs.frozen
class Elected(Generic[V]):
    """A leadership term began."""

    leader: Leader[V]
    revision: int


@lazy_attrs.frozen
class Proclaimed(Generic[V]):
    """The leader changed its value."""

    leader: Leader[V]
    revision: int


@lazy_attrs.frozen
class Vacant:
    """A leadership term ended. `Elected` follows if a candidate was waiting."""

    token: int
    cause: str
    """One of `"resigned"`, `"evicted"`, `"expired"` and `"handed over"`."""
    revision: int


@lazy_attrs.frozen
class CandidateJoined(Generic[V]):
    """A candidate joined the queue."""

    candidate: Candidate[V]
    revision: int


@lazy_attrs.frozen
class CandidateLeft:
    """A candidate left the queue because it was elected, withdrew or was removed."""

    candidate: int
    """The candidate's number."""
    revision: int


@lazy_attrs.frozen
class CandidatePromoted:
    """A candidate was moved to the head of the queue by `promote()` or `transfer_to()`."""

    candidate: int
    """The candidate's number."""
    revision: int


CandidateChange = (
    CandidateJoined[V] | CandidateLeft | CandidatePromoted | Resync[tuple[Candidate[V], ...]]
)
"""An event from `Election.watch_candidates()`."""
ElectionChange = Elected[V] | Proclaimed[V] | Vacant | Resync[Leader[V] | None]
"""An event from `Election.watch()`."""


def _token(answer: list[int]) -> int:
    return answer[1] if answer else 0


class Term(Grant, Generic[V]):
    """The grant for one leadership term."""

    def __init__(self, holding: Claim, values: Values[V]) -> None:
        super().__init__(holding)
        self._values = values

    @property
    def number(self) -> int:
        """The leader's candidate number."""
        return int(self._claim.answer[0])

    async def proclaim(self, value: V | None, *, timeout: Duration | None = None) -> int:
        """Publish a new value for the leader. Watchers receive `Proclaimed`.

        Args:
            value: A value that other clients can read, such as this candidate's address.
            timeout: Seconds to wait for the response. `None` uses `client.operation_timeout_s`.

        Returns:
            The revision of the change.

        Raises:
            NotHeld: The term has ended.
        """
        data = _encode(self._values, value)
        resource, scope = self._claim.resource, self._claim.scope
        return await resource.command(
            ElectionMachine.proclaim, self.token, data, timeout=timeout, fence=scope
        )

    async def resign(self) -> None:
        """End the term now, like `release()`. The rest of the block runs unguarded."""
        await self.release()


@refuses_with("async with election.campaign() as candidate:")
class Campaign(Generic[V]):
    """A candidate that runs in the background, returned by `Election.campaign()`.

    `async with campaign` starts it and closes it. It rejoins the election after each loss.

    Temporary errors are retried. Others, such as `ResourceDeleted`, `LeaseLost` or `OtherCluster`,
    end the campaign, and are logged and stored in `error`.
    """

    def __init__(
        self,
        election: Election[V],
        nomination: Nomination[Term[V]],
        on_elected: Callable[[Term[V]], object] | None,
        on_lost: Callable[[Term[V]], object] | None,
    ) -> None:
        self._election, self._nomination = election, nomination
        self._candidacy = Candidacy[Term[V]](election)
        self._functions = _awaiting(on_elected), _awaiting(on_lost)
        self._is_started = False
        self._needs_start = on_elected is not None or on_lost is not None

    @property
    def is_leader(self) -> bool:
        """Whether this candidate leads. Does no I/O, and is safe in any thread.

        Like `term.check()`, it detects an expiry during a process pause. It raises `UsageError` if
        the campaign has been neither started nor closed.
        """
        if self._is_unused:
            raise UsageError(f"{self!r} is not started: use `async with`, or await start()")
        term = self._candidacy.term
        return term is not None and term.held

    @property
    def term(self) -> Term[V]:
        """The current term, or else the latest one, whose fenced writes are rejected.

        Raises:
            NotHeld: The candidate has never been elected.
        """
        if (term := self._candidacy.term) is None:
            raise self._candidacy.never_elected()
        return term

    @property
    def error(self) -> Exception | None:
        """The error that ended the campaign, such as `LeaseLost` or `ResourceDeleted`."""
        return self._candidacy.error

    async def start(self) -> Self:
        """Become a candidate, without waiting for the cluster. Idempotent.

        Returns:
            This campaign.
        """
        if not self._is_started:
            # Skip the "never started" warning, even if `start_task` raises because the cluster is
            # closed.
            self._needs_start = False
            self._nomination.resource.client.start_task(self._run)
            self._is_started = True
        return self

    async def wait_elected(self, *, timeout: Duration | None = None) -> Term[V]:
        """Start the campaign if necessary, and wait until it leads.

        Args:
            timeout: Seconds to wait. `None` means no limit.

        Returns:
            The current term.

        Raises:
            ElectionTimeout: The timeout expired. The campaign continues.
            ClosedError: The campaign is closed. If an error ended it, that is raised instead.
        """
        await self.start()
        return await self._candidacy.wait_elected(timeout)

    async def leader(self, **options: Unpack[ReadOptions]) -> Leader[V] | None:
        """Ask the cluster for the current leader. Returns `None` if there is none."""
        return await self._election.leader(**options)

    async def resign(self) -> None:
        """End the current term, if any, and rejoin the queue.

        Waits for `on_elected` and `on_lost` to return, unless it is called from one of them. A sole
        candidate is elected again.
        """
        await self._candidacy.resign()

    async def close(self) -> None:
        """Resign and leave the election. Idempotent.

        Waits for `on_elected` and `on_lost` to return, unless it is called from one of them. If the
        caller is cancelled, the campaign still closes in the background.
        """
        await self._candidacy.close()

    async def __aenter__(self) -> Self:
        return await self.start()

    async def __aexit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        grants = EnclosingGrants()
        with grants.when(grants.is_lost, self._candidacy.stop_without_cleanup):
            await self.close()

    async def _run(self) -> None:
        IN_CALLBACK.set(True)
        self._candidacy.calls.begin()
        await self._candidacy.run(self._nomination, *self._functions)

    @property
    def _is_unused(self) -> bool:
        return not (self._is_started or self._candidacy.is_closed)

    def __del__(self) -> None:
        if getattr(self, "_needs_start", False) and self._is_unused:
            warn_unstarted(self._candidacy.title)

    def __repr__(self) -> str:
        state = "not started" if self._is_unused else self._candidacy.state
        return f"<Campaign in {self._election!r}, {state}>"


def _awaiting(function: Callable[[Any], object] | None) -> Callable[[Any], Awaitable[None]]:
    """Wrap a regular or async callback in an async function, which does nothing for None."""
    if function is not None:
        check_callback(function)

    async def call(term: object) -> None:
        if function is not None:
            await call_hook.current.prepare()
            if inspect.isawaitable(result := function(term)):
                await result

    return call


@answers_guesses
@refuses_with("async with election.lead() as term:", and_async=True)
class Election(Proxy, Watchable, Generic[V]):
    """Leader election among candidates in any number of processes.

    Create one with `cluster.election(name)`. Candidates are elected by priority, then in FIFO
    order. Each can publish a value, such as its address. A value that encodes to zero bytes is read
    back as `None`.

    If `promote()`, `transfer_to()`, `evict()` or `proclaim()` raises `OutcomeUnknown`, check
    `describe()` before you retry.

    An election allows 10,000 waiting candidates and 4 MB of candidate data, counting 400 bytes plus
    the value for each. `describe()` lists the first 1,000, or fewer if their values exceed 256 KiB.
    """

    _words = held_words("leadership of", LeadershipLost, ElectionTimeout, _token)
    _waits_by = ("acquire",)

    def __init__(
        self,
        resource: ResourceHandle,
        type: type[V] | Any = None,
        *,
        codec: CodecName | Codec[V] = "msgpack",
    ) -> None:
        super().__init__(resource)
        self._values: Values[V] = values_of(resource, type, codec, f"election {resource.name!r}")

    def lead(
        self,
        *,
        value: V | None = None,
        priority: int = 0,
        timeout: Duration | None = None,
        lease: Lease | None = None,
    ) -> Guarded[Term[V]]:
        """Lead for the duration of an `async with` block.

        Entering behaves like `acquire()` and raises the same errors. Leaving resigns. If leadership
        is lost, the block is cancelled.

        `LeadershipLost.cause` gives the reason, such as `"expired"`, `"evicted"`, `"transferred"`,
        `"resigned"`, `"handed over"`, `"deleted"` or `"closed"`, or `"revoked"` if the lease was
        revoked. A candidate that is still waiting gets `ResourceDeleted` if the election is
        deleted, and `SessionClosed` if the client is closed.

        Args:
            value: A value that other clients can read, such as this candidate's address.
            priority: Higher priorities are elected first. A candidate never displaces the leader.
            timeout: Seconds to wait. `None` means no limit; 0 does not wait for another leader.
            lease: Acquire for this lease instead of the session.

        Returns:
            An async context manager that yields the term.

        Raises:
            LeadershipLost: Leadership was lost before the block ended.
        """
        return Guarded(
            lambda: self.acquire(value=value, priority=priority, timeout=timeout, lease=lease),
            f"{self!r}.lead()",
        )

    @checks_sizes
    async def acquire(
        self,
        *,
        value: V | None = None,
        priority: int = 0,
        timeout: Duration | None = None,
        lease: Lease | None = None,
        keep_place: bool = False,
    ) -> Term[V]:
        """Become a candidate and wait to be elected.

        Prefer `lead()`. With this method you must enter the term or call `term.resign()` yourself.
        Cancelling the call withdraws the candidate and ends a term that began in the meantime.

        Args:
            value: A value that other clients can read, such as this candidate's address.
            priority: Higher priorities are elected first. A candidate never displaces the leader.
            timeout: Seconds to wait. `None` means no limit; 0 does not wait for another leader.
            lease: Acquire for this lease instead of the session.
            keep_place: With `lease`, stay in the queue after a timeout, for the next call.

        Returns:
            The leadership term.

        Raises:
            ElectionTimeout: The timeout expired. The candidate is withdrawn, unless `keep_place` is
                set.
            LeadershipLost: The candidate was evicted or resigned while waiting.
            UsageError: The call is inside a block that leads this election.
            Unavailable: `timeout` is 0 and no server responded.
            SessionExpired: The session expired while waiting. Nothing is held.
        """
        data, rank = _encode(self._values, value), integer(priority, "priority")
        request = lease_request(self._client, lease, is_exclusive=True, keep_place=keep_place)
        resource, encoded = self._resource, Encoded(self._values, data)

        def send(claim: Claim, timeout_ms: int | None) -> Call[list[int]]:
            args = claim.key, data and encoded.to_send(), rank, timeout_ms
            return resource.send(ElectionMachine.campaign, *args, fence=claim.opening_scope)

        claim = await obtain_claim(resource, self._words, request, send, timeout)
        return Term(claim, self._values)

    async def run(
        self,
        function: Callable[[Term[V]], Awaitable[R]],
        *,
        value: V | None = None,
        priority: int = 0,
        lease: Lease | None = None,
    ) -> R:
        """Call a function each time this candidate is elected, until the function returns.

        If leadership is lost, the function is cancelled. The candidate then rejoins the queue. It
        does so after `resign()`, eviction, session expiry, an outage or a full disk. Exceptions
        from the function propagate unless the loss of leadership caused them.

        The call ends with an error if the election is deleted or the client is closed. If the
        function raises an unrelated exception while it is being stopped, that becomes the
        `__cause__` of a `LeadershipLost`.

        Args:
            function: Called with the `Term`.
            value: A value that other clients can read, such as this candidate's address.
            priority: Higher priorities are elected first. A candidate never displaces the leader.
            lease: Lead for this lease instead of the session.

        Returns:
            The function's return value.

        Raises:
            LeaseLost: The lease has ended.
        """
        check_function(function)
        retry = Retry(self._client, NO_DEADLINE)
        while True:
            term: Term[V] | None = None
            try:
                async with self.lead(value=value, priority=priority, lease=lease) as term:
                    retry.succeeded()
                    return await call_with(function, term)
            except FolkmootError as error:
                if term is not None:
                    if not (term.is_over_by(error) and is_caused_by_loss(error.__cause__)):
                        raise
                    if lease is not None and getattr(error, "cause", "") == EXPIRED:
                        await wait_until_renewed(self._client, lease)
                elif not isinstance(error, LeadershipLost):  # an evicted candidate rejoins at once
                    await retry.after(error)

    def campaign(
        self,
        *,
        value: V | None = None,
        priority: int = 0,
        lease: Lease | None = None,
        on_elected: Callable[[Term[V]], object] | None = None,
        on_lost: Callable[[Term[V]], object] | None = None,
    ) -> Campaign[V]:
        """Create a candidate that runs beside the application, and rejoins after each loss.

        If `on_elected` returns, the candidate remains the leader. After an exception, it rejoins
        with a delay that doubles from 1 to 30 seconds. `sys.exit()` ends the campaign.

        After a resignation, transfer or close, the successor is elected only when `on_elected` and
        `on_lost` have returned.

        With `lease=`, the leadership lasts as long as the lease. If the process crashes, or closes
        its cluster without closing the campaign, a new campaign with the same lease continues the
        term with the same token. Closing the campaign resigns. When the lease ends, so does the
        campaign.

        Args:
            value: A value that other clients can read, such as this candidate's address.
            priority: Higher priorities are elected first. A candidate never displaces the leader.
            lease: Lead for this lease instead of the session. The campaign does not renew it.
            on_elected: Called with each new `Term`, and may run for all of it. When the term ends,
                the function is cancelled. If it raises, the error is logged and the candidate
                resigns.
            on_lost: Called with each `Term` that has ended, after `on_elected` has returned.

        Returns:
            The campaign, not yet started. Use it in an `async with` block, or call `start()`.
        """
        return Campaign(self, self._nominate(value, priority, lease), on_elected, on_lost)

    def _nominate(self, value: V | None, priority: int, lease: Lease | None) -> Nomination[Term[V]]:
        """Check the arguments of a campaign, and bind them to this client."""
        integer(priority, "priority")
        lease_request(self._client, lease, is_exclusive=True)
        with local_limit_noted(self._client):
            _encode(self._values, value)
        self._resource.target.codec.pending = None  # the value was encoded only to validate it
        acquire = partial(self.acquire, value=value, priority=priority, lease=lease)
        return Nomination(self._resource, acquire, lease)

    @direct
    async def leader(self, **options: Unpack[ReadOptions]) -> Leader[V] | None:
        """Return the current leader, or `None` if there is none."""
        found, _ = await self._read(ElectionMachine.leader, **options)
        return None if found is None else _leader(self._values, found)

    @direct
    async def candidates(self, **options: Unpack[ReadOptions]) -> tuple[Candidate[V], ...]:
        """Return the waiting candidates in order.

        Raises:
            LimitExceeded: They are over 1,000 or 256 KiB. `describe()` lists the first ones.
        """
        found = await self.describe(**options)
        if len(found.candidates) < found.waiting:
            raise LimitExceeded(
                f"{self!r}: {found.waiting} candidates do not fit into one response: describe() "
                f"lists the first {len(found.candidates)}, and counts all"
            )
        return found.candidates

    @direct
    async def describe(self, **options: Unpack[ReadOptions]) -> ElectionDescription[V]:
        """Return the current leader and the waiting candidates."""
        found, _ = await self._read(ElectionMachine.describe, **options)
        leader, values = found["leader"], self._values
        return ElectionDescription(
            leader=None if leader is None else _leader(values, leader),
            candidates=tuple(_candidate(values, fields) for fields in found["candidates"]),
            waiting=found["waiting"],
            time=found["time"] / 1000,
        )

    async def resign(
        self,
        candidate: Candidate[V] | Leader[V] | int = OMITTED,
        *,
        timeout: Duration | None = None,
    ) -> int:
        """Withdraw this client's candidates, whether leading or waiting.

        Each affected task gets `LeadershipLost` with the cause `"resigned"`. The next leader is
        elected once the old leader's block has exited, which can be after this call returns. To end
        a leadership that belongs to a lease, use `term.resign()` instead.

        Args:
            candidate: The candidate or its number. Omit it to withdraw all of this client's
                candidates.
            timeout: Seconds to wait for the response. `None` uses `client.operation_timeout_s`.

        Returns:
            The number of candidates withdrawn.
        """
        effect = "withdraws all of this client's candidates"
        wanted = selection(candidate, self, "resign(None)", effect)
        number = None if wanted is None else _number(wanted)
        claim = held_by_client(self._resource)
        if claim is not None and claim.scope is not None:
            claim = None  # the term belongs to a lease, so the command leaves it alone
        left, call = Deadline(timeout), self._resource.send(ElectionMachine.resign, number, True)
        count = await call.wait(left.seconds())
        if count and claim is not None and claim.answer and number in (None, claim.answer[0]):
            # Revoke now, because the `revoked` event arrives only after the response.
            claim.revoke(Ending("resigned", call.index))
            # With no block to stop, wait for the release, so that the caller's next read sees it.
            if claim.owner is None:
                wait_s = _RELEASE_S if (left_s := left.seconds()) is None else left_s
                withdrawal = Undo(self._resource, claim.kind.withdrawal, (claim.key,), None).issue()
                with suppress(FolkmootError):
                    await withdrawal.wait(min(wait_s, _RELEASE_S))
        return count

    async def proclaim(self, value: V | None, *, timeout: Duration | None = None) -> int:
        """Publish a new value for this client's leader. Watchers receive `Proclaimed`.

        Args:
            value: A value that other clients can read, such as this candidate's address.
            timeout: Seconds to wait for the response. `None` uses `client.operation_timeout_s`.

        Returns:
            The revision of the change.

        Raises:
            NotHeld: This client is not the leader.
        """
        holding = held_by_client(self._resource)
        if holding is None:
            raise NotHeld(f"no task of this client leads {self!r}")
        return await Term(holding, self._values).proclaim(value, timeout=timeout)

    async def promote(
        self, candidate: Candidate[V] | int, *, timeout: Duration | None = None
    ) -> bool:
        """Move a candidate to the front of the queue.

        Args:
            candidate: The candidate or its number.
            timeout: Seconds to wait for the response. `None` uses `client.operation_timeout_s`.

        Returns:
            `False` if the candidate is not waiting, otherwise `True`.
        """
        return await self._order(ElectionMachine.promote, candidate, timeout)

    async def transfer_to(
        self, candidate: Candidate[V] | int, *, timeout: Duration | None = None
    ) -> bool:
        """Move a candidate to the front of the queue and ask the leader to step down.

        The candidate is elected once the leader's block has exited, so the two never overlap. This
        call does not wait for that. Use `evict()` on a leader that does not stop.

        Args:
            candidate: The candidate or its number.
            timeout: Seconds to wait for the response. `None` uses `client.operation_timeout_s`.

        Returns:
            `False` if the candidate is not waiting, otherwise `True`.
        """
        return await self._order(ElectionMachine.transfer, candidate, timeout)

    async def evict(
        self, candidate: Candidate[V] | Leader[V] | int, *, timeout: Duration | None = None
    ) -> bool:
        """Remove a leader or waiting candidate immediately.

        An evicted leader keeps running until it is notified, so it can overlap with its successor;
        only fencing protects against that. If a leader is evicted, watchers receive `Vacant`.

        Args:
            candidate: The candidate or its number.
            timeout: Seconds to wait for the response. `None` uses `client.operation_timeout_s`.

        Returns:
            Whether the candidate existed.
        """
        return await self._order(ElectionMachine.evict, candidate, timeout)

    def watch(
        self, *, initial: bool = False, buffer: int | None = None, follow: bool = False
    ) -> Watch[ElectionChange[V]]:
        """Watch the leader. Iteration raises `ResourceDeleted` if the election is deleted.

        Args:
            initial: Start with a `Resync` that contains the current state.
            buffer: Maximum number of unread events. `None` allows 64 MiB. A reader that falls
                further behind gets a `Resync`.
            follow: If the resource is deleted, wait for a new one and continue with a `Resync`.

        Returns:
            An async context manager and iterator of `Elected`, `Proclaimed` and `Vacant` events. A
            `Resync` replaces missed events; its snapshot is the current `Leader` or `None`.
        """
        values = self._values

        def leader(fields: Reign | None) -> Leader[V] | None:
            return None if fields is None else _leader(values, fields)

        changes: dict[str, Callable[[Any, int], ElectionChange[V]]] = {
            "elected": lambda fields, revision: Elected(_leader(values, fields), revision),
            "changed": lambda fields, revision: Proclaimed(_leader(values, fields), revision),
            "vacant": lambda fields, revision: Vacant(fields[0], fields[1], revision),
        }
        source = ElectionMachine.leader, changes, leader
        return self._watch(*source, initial=initial, buffer=buffer, follow=follow)

    def cached(
        self, *, timeout: Duration | None = None, follow: bool = False
    ) -> ElectionView[Leader[V]]:
        """Keep a live local copy of the leader, which is read without I/O.

        Args:
            timeout: Seconds allowed for the initial load. `None` uses `client.operation_timeout_s`.
            follow: If the resource is deleted, keep the last leader until a new election exists.

        Returns:
            A read-only view to use in an `async with` block.
        """
        return ElectionView(self._resource, partial(_leader, self._values), timeout, follow=follow)

    def watch_candidates(
        self, *, initial: bool = False, buffer: int | None = None, follow: bool = False
    ) -> Watch[CandidateChange[V]]:
        """Watch the queue of candidates.

        Args:
            initial: Start with a `Resync` that contains the current state.
            buffer: Maximum number of unread events. `None` allows 64 MiB. A reader that falls
                further behind gets a `Resync`.
            follow: If the resource is deleted, wait for a new one and continue with a `Resync`.

        Returns:
            An async context manager and iterator of `CandidateJoined`, `CandidateLeft` and
            `CandidatePromoted` events. A `Resync` replaces missed events; its snapshot is the
            result of `candidates()`.
        """
        values = self._values

        def candidates(found: ElectionState) -> tuple[Candidate[V], ...]:
            return tuple(_candidate(values, fields) for fields in found["candidates"])

        changes: dict[str, Callable[[Any, int], CandidateChange[V]]] = {
            "joined": lambda fields, revision: CandidateJoined(
                _candidate(values, fields), revision
            ),
            "left": CandidateLeft,
            "promoted": CandidatePromoted,
        }
        return self._watch(
            *(ElectionMachine.describe, changes, candidates),
            initial=initial,
            buffer=buffer,
            follow=follow,
            key=CANDIDATES,
        )

    async def _order(
        self,
        operation: Operation[int, bool],
        candidate: Candidate[V] | Leader[V] | int,
        timeout: Duration | None,
    ) -> bool:
        return await self._resource.command(operation, _number(candidate), timeout=timeout)


def _number(candidate: Any) -> int:
    if isinstance(candidate, Candidate | Leader):
        return candidate.number
    return integer(candidate, "candidate", 1)


def _encode(values: Values[V], value: V | None) -> bytes:
    return b"" if value is None else values.encode("", value)


def _decode(values: Values[V], data: bytes) -> V | None:
    return values.decode_among("", data) if data else None


def _leader(values: Values[V], fields: Reign) -> Leader[V]:
    token, value, since, session, client, number = fields
    return Leader(token, _decode(values, value), since / 1000, session, client, number)


def _candidate(values: Values[V], fields: Waiting) -> Candidate[V]:
    number, value, priority, since, session, client = fields
    return Candidate(number, _decode(values, value), priority, since / 1000, session, client)


publish(globals())
