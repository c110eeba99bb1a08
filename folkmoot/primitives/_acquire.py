"""A client's claims to a lock or a leadership, and what it hears of them.

There is one `Claims` per resource and client, shared by all proxies of that name. It listens to the
resource while a claim of this client waits or holds, and hands each event to the claim that it is
about, by its request number.

    asked --answer: a token--------------------------> held (see `_guarded_grant.py`)
      +-----answer: 0--> waiting --event: grant---------+
                           +--timed out, ended, deleted, or the session is over: `obtain` raises

NO GHOST GRANTS (bugs I4). A task that stops waiting, by cancellation or by a timeout, sends
`withdraw` at once. It is a command of the same session, so it stands behind the claim in the log
whatever happens to the connection; and in that one entry the machine takes out a claim that waits,
or gives back one that was granted meanwhile. Its answer need not be awaited: it is issued until it
is applied or the session ends, which ends the claim as well.

    1. acquire is sent            it waits
    2. the holder releases        it is granted, the event is on its way
    3. the task is cancelled      withdraw is sent, and will give the lock to the next
    4. the event arrives          the request is not known here any more: it is passed over

A TIMEOUT runs on log time and is decided in the log. The client gives up by itself a little later:
log time stands still where there is no leader, and nothing arrives where there is no connection. It
has ONE deadline for that, from the call on, whatever it waits for meanwhile.

A timeout of 0 does not wait in the queue, but it does wait for the cluster's word: only the cluster
knows whether there is a holder.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from typing import Any
from weakref import WeakKeyDictionary, ref

import attrs

from folkmoot.core.choice import CHOICE, next_request
from folkmoot.core.client.resource import Call, Insistent, ResourceHandle
from folkmoot.core.errors import (
    Deadlock,
    FolkmootError,
    GrantLost,
    OperationTimeout,
    OutcomeUnknown,
    SessionClosed,
    SessionEnded,
    SessionExpired,
    Unavailable,
    UsageError,
)
from folkmoot.core.session.events import LAST_EVENTS, end_of_resource
from folkmoot.core.state.deadlock import NAMED_MAX
from folkmoot.core.state.resource_directory import Directory
from folkmoot.core.types import ConnectionState, Duration, seconds
from folkmoot.core.wakeup import Waiter
from folkmoot.primitives._guarded_grant import Ending, Holding
from folkmoot.transport.backend import caller

UNANSWERED = SessionEnded, OutcomeUnknown, OperationTimeout
"""Why a command has no answer."""
GRACE_S = 0.25
"""So much later than the log should have decided, the client gives up a wait by itself."""


@attrs.define(eq=False)
class OpenClaim:
    """One claim that could still hear something."""

    holding: Holding
    task: tuple[ref[Any], str]
    """Who asked for what: the task (or thread), and the cursor, if any."""
    waiter: Waiter[None] = attrs.field(factory=Waiter)
    """Done once it is granted, or will never be."""
    call: Call[Any] | None = None
    """The command that claims."""
    timeout_s: float | None = None
    timeout_ms: int | None = None
    """The same for the cluster: rounded up, so that no claim times out early."""
    grace_s: float = GRACE_S
    is_listed: bool = True
    """Whether it is still among its client's claims, and hears what becomes of it."""

    @property
    def done(self) -> bool:
        """Whether the wait is over."""
        return self.waiter.done

    def run_out(self) -> None:
        """The caller's time has run out: for the answer to the command, or for the grant."""
        if self.call is not None and not self.call.done:
            self.call.run_out()
        elif not self.holding.token:  # of several that are waited for together, it may be granted
            self.waiter.set_exception(_timed_out(self.holding))

    @property
    def limit_s(self) -> float | None:
        """So long the client waits for the cluster to say that the time has run out."""
        if self.timeout_s is None:
            return None
        connect_timeout_s = self.holding.resource.client.config.connect_timeout_s
        return (self.timeout_s or connect_timeout_s) + self.grace_s

    def expire(self) -> None:
        """Give up after that."""
        limit_s = self.limit_s
        if limit_s is not None:
            self.holding.resource.client.expire_after(self, limit_s)

    def take(self, token: int) -> None:
        """It is granted; the answer or the event says so. Not if it was withdrawn since."""
        if self.is_listed and not self.holding.token:
            assert self.call is not None, f"{self.holding.title} is granted and was not asked for"
            self.holding.take(token, self.call.session_id)
            self.waiter.set_result(None)

    async def finish(self) -> None:
        """Wait until it is granted. Raises as `obtain` says."""
        assert self.call is not None, f"{self.holding.title} was not asked for"
        try:
            answer = await self.call.wait()
        except UNANSWERED as error:
            raise await self.why_not(error) from error
        self.answered(answer)
        await (self.waiter.wait() if self.waiter.done else until_granted([self]))
        self.holding.check()

    def answered(self, answer: Any) -> None:
        """Take what the cluster says. Raises the primitive's timeout where it is not free, and the
        claim is not to wait.
        """
        holding = self.holding
        holding.answer = answer
        token = holding.words.token(answer)
        if token:
            self.take(token)
        elif self.timeout_s == 0:
            holding.forget()  # it does not wait, so there is nothing to withdraw
            raise _timed_out(holding, ": it is not free")

    async def why_not(self, error: FolkmootError) -> FolkmootError:
        """Return what to raise where a command of the claim has no answer, as `error` says. What it
        may have been granted all the same is given back: see `give_up`.
        """
        if self.waiter.done or not self.is_listed:  # ended with its session, or by a hand-over
            await self.waiter.wait()
        if isinstance(error, SessionEnded):
            return error
        where = self.holding.resource.client.describe_connection()
        if self.timeout_s == 0:
            title = self.holding.title
            return Unavailable(f"the cluster has not said whether {title} is free: {where}")
        return _timed_out(self.holding, f": the cluster has not answered: {where}")

    def give_up(self) -> None:
        """Withdraw, unless the claim was never sent, was refused, or has ended."""
        holding, call = self.holding, self.call
        was_listed = self.is_listed
        holding.forget()
        self.waiter.set_result(None)  # or it would stay among the client's timeouts until its time
        if was_listed and call is not None and call.sequence and call.error is None:
            holding.send_withdraw()


class Claims:
    """The claims of one client on one resource that wait or are held.

    - It listens exactly while there is one.
    - Events about requests that are not here are of claims that were withdrawn.
    - A task waits for at most one claim on what one alone can hold, and not while it holds it: it
      would wait for itself, unless it waits for others as well.
    """

    def __init__(self) -> None:
        self._claims: dict[int, OpenClaim] = {}
        self._tasks: Counter[tuple[ref[Any], str]] = Counter()

    def new_request(self, numbers: Iterator[int]) -> int:
        """Return a number that no claim here has."""
        return next_request(numbers, self._claims)

    async def obtain(
        self,
        holding: Holding,
        timeout: Duration | None,
        send: Callable[[int | None], Call[Any]],
        *,
        grace_s: float = GRACE_S,
    ) -> None:
        """Make a claim, and wait until it is granted.

        `send` issues the command that claims under `holding.request`; it is given the timeout in
        milliseconds, or None. The cluster has `grace_s` more to say that it has run out.
        Cancelled, the claim is withdrawn, and a grant that crosses this is given back.
        Raises the primitive's timeout, UsageError where this task holds or waits already,
        SessionEnded, ResourceDeleted, and GrantLost where an operator ended the claim. A timeout
        of 0 is a question: its timeout says that the cluster has said no, and Unavailable that
        no server could be asked.
        """
        if holding.resource.client.leaving is not None:
            await holding.resource.client.stay()
        claim = self.begin(holding, timeout)
        try:
            claim.call = send(claim.timeout_ms)
            if claim.timeout_s is not None:
                claim.grace_s = grace_s
                claim.expire()
            await claim.finish()
        except BaseException as error:
            claim.give_up()
            if isinstance(error, GrantLost | OperationTimeout):  # not in the midst of a hand-over
                await holding.resource.client.decided()
            raise

    def begin(self, holding: Holding, timeout: Duration | None) -> OpenClaim:
        """Begin a claim. It still needs its `call`, and then `finish` waits for it. Whatever
        goes wrong from here on, `give_up` must follow.
        """
        if holding.resource.client.collector is not None:
            holding.resource.client.check_alone(f"to take {holding.title}")
        timeout_s = None if timeout is None else seconds(timeout)
        claim = self._add(holding, waits=timeout_s != 0)
        if timeout_s is not None:
            claim.timeout_s, claim.timeout_ms = timeout_s, -int(-timeout_s * 1000 // 1)
        if holding.resource.client.telemetry is not None:
            holding.resource.client.telemetry.claimed(holding)
        return claim

    def held(self) -> Holding | None:
        """The one that holds, if this client has it."""
        holdings = (claim.holding for claim in self._claims.values())
        return next((one for one in holdings if one.counts and one.end_now() is None), None)

    def held_by_caller(self) -> Holding | None:
        """What this task or thread has been granted, and has not released or lost."""
        me = ref(caller())
        mine = (
            one.holding for one in self._claims.values() if one.task == (me, one.holding.cursor)
        )
        return next((one for one in mine if one.counts), None)

    def suspend(self) -> list[OpenClaim]:
        """Withdraw what waits, also where it only waits for others beside it; return that. Its
        tasks wait on, until somebody else ends that.
        """
        waiting = [one for one in self._claims.values() if not one.done]
        for claim in waiting:
            claim.holding.send_withdraw()
            claim.holding.counts = False
            claim.holding.forget()
        return waiting

    def remove(self, holding: Holding) -> None:
        """Forget a claim that nothing can be heard about any more. Idempotent."""
        claim = self._claims.pop(holding.request, None)
        if claim is not None:
            claim.is_listed = False
            if holding.words.is_exclusive:
                self._tasks[claim.task] -= 1
                if not self._tasks[claim.task]:
                    del self._tasks[claim.task]
            if not self._claims:
                holding.resource.unlisten(self)

    def _add(self, holding: Holding, waits: bool) -> OpenClaim:
        task = (ref(caller()), holding.cursor)
        has_one = holding.words.is_exclusive and task in self._tasks and not CHOICE.get()
        if has_one and waits and not holding.resource.client.is_overdue():  # else both are lost
            raise UsageError(
                f"{holding.title} is held or awaited by this task or thread already, which would "
                "wait for itself"
            )
        if not self._claims:
            holding.resource.listen(self)
        claim = self._claims[holding.request] = OpenClaim(holding, task)
        if holding.words.is_exclusive:
            self._tasks[task] += 1
        return claim

    # The resource's Listener: called from the session's loop.

    def on_event(self, index: int, kind: str, payload: Any) -> None:
        """Hand an event to the claim that it is about."""
        if kind in LAST_EVENTS:
            for claim in list(self._claims.values()):
                title = claim.holding.title
                if claim.call is not None and claim.call.outlives(index):
                    claim.holding.send_withdraw()
                _end(claim, Ending(kind, index), end_of_resource(kind, payload, index, title))
            return
        if kind not in ("grant", "timed_out", "ended", "revoked"):
            return
        found = self._claims.get(payload[0])
        if found is None:
            return
        if kind == "grant":
            found.holding.note = payload[2]
            found.take(payload[1])
        elif kind == "timed_out":
            _end(found, Ending("timed out", index), _timed_out(found.holding))
        elif kind == "ended":
            ending = Ending(payload[2], index)
            _end(found, ending, found.holding.error(ending))
        else:
            found.holding.revoke(Ending(payload[2], index))

    def on_state(self, state: ConnectionState, cause: str) -> None:
        """End what waits together with its session. Who holds hears it as the client's guard."""
        if state not in (ConnectionState.EXPIRED, ConnectionState.CLOSED):
            return
        kind = SessionExpired if state is ConnectionState.EXPIRED else SessionClosed
        for claim in [claim for claim in self._claims.values() if not claim.holding.token]:
            error = kind(f"{claim.holding.title} was not granted before the session ended: {cause}")
            _end(claim, Ending(state.value), error)


async def until_granted(claims: Sequence[OpenClaim]) -> None:
    """Wait until all claims of a task are granted, which were made at once.

    Where it is in the way of others meanwhile, the cluster is told so. Raises Deadlock where they
    would never be granted.
    """
    waiter, client = claims[0].waiter, claims[0].holding.resource.client
    waits = [one.holding for one in claims if not one.holding.token]
    holds = [one.holding for one in claims if one.holding.token]
    holds += [one for one in client.guarding.get(caller(), ()) if isinstance(one, Holding)]
    if len(waits) + len(holds) < 2 or CHOICE.get():  # of several it needs only one
        await waiter.wait()
        return
    number = next(client.numbers)
    named = [[list(one.claim) for one in some[-NAMED_MAX:]] for some in (waits, holds)]
    call = Insistent(client.directory, Directory.blocked, number, *named)
    call.waiter = _Verdict(waiter)
    call.issue()
    try:
        await waiter.wait()
    finally:
        client.directory.insist(Directory.unblocked, number)


class _Verdict(Waiter[None]):
    """Takes what the cluster says of a task that waits: if it is a deadlock, it waits no longer."""

    __slots__ = ("_task",)

    def __init__(self, task: Waiter[None]) -> None:
        super().__init__()
        self._task = task

    def set_exception(self, error: BaseException) -> None:
        """Tell the task, if that is what it is about."""
        if isinstance(error, Deadlock):
            self._task.set_exception(error)


def _end(claim: OpenClaim, ending: Ending, error: FolkmootError) -> None:
    """End a claim: who waits for it gets the error, who holds it has lost it."""
    claim.holding.lose(ending)
    claim.waiter.set_exception(error)


def _timed_out(holding: Holding, why: str = "") -> OperationTimeout:
    kind, client = holding.words.timeout, holding.resource.client
    if not why and client.state is not ConnectionState.CONNECTED:
        why = f"; the cluster is out of reach: {client.describe_connection()}"
    return kind(f"{holding.title} was not granted in time, and is not waited for any more{why}")


_CLAIMS: WeakKeyDictionary[ResourceHandle, Claims] = WeakKeyDictionary()


def claims_of(resource: ResourceHandle) -> Claims:
    """Return the claims on a resource, which all proxies of its name in a client share."""
    claims = _CLAIMS.get(resource)
    if claims is None:
        claims = _CLAIMS[resource] = Claims()
    return claims
