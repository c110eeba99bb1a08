"""A grant in the client: holding it, giving it back, and code that ends before it can pass on.

The machine's half is `_grant_queue.py`; how a grant is asked for, and hears of its end, is
`_acquire.py`.

    asked --> held --release--> released
      |         +--lost, or the session is over--> ended: check and `async with` raise
      +--> ended: asking raises

`Grant` is what users hold; `Holding` behind it keeps the state and hears what becomes of it.

GUARDED CODE. `async with grant` runs its body in a cancel scope, which is cancelled when the grant
ends. Where the session is the reason that happens at the client's conservative local deadline,
which lies before the moment at which the cluster may grant to another session. What notices
cancellation late (a thread, a loop without await) has to ask `check`, which looks at the clock
itself: after a pause of the whole process it is right before any task has run.

    1. the process is paused, and its session expires
    2. it goes on; the body runs before the client's loop does
    3. the body asks `check`, or ends: the local deadline has passed, so both raise

A body that ends by itself releases. That waits for the cluster's answer, shielded from
cancellation, but never beyond the session's local deadline. A release that cannot be delivered by
then comes true through the session's end, a little later; it raises nothing, as the body was
guarded to its end, and the grant's repr says so.

A REVOKED grant (a leadership that is transferred) ends in the same way for its body, but is still
held for the cluster until it is given back, which is done when the body has ended.
"""

from __future__ import annotations

import warnings
from collections.abc import Awaitable, Callable
from inspect import isawaitable
from types import TracebackType
from typing import TYPE_CHECKING, Any, Generic, NoReturn, Protocol, Self, TypeVar

import anyio
import attrs

from folkmoot.core.client.resource import Call, ResourceHandle
from folkmoot.core.errors import (
    BadCommand,
    CommandError,
    GrantLost,
    NotHeld,
    OperationTimeout,
    OutcomeUnknown,
    SessionEnded,
    Unavailable,
    UsageError,
)
from folkmoot.core.usage_hints import instead, left_elsewhere
from folkmoot.core.wakeup import Waiter
from folkmoot.transport.backend import is_stray_cancellation, running_task

if TYPE_CHECKING:
    from folkmoot.primitives._acquire import Claims


@attrs.frozen
class Words:
    """The words and errors of one primitive's grants, and where an answer has the token."""

    name: str
    """As in "the lock 'nightly' was lost"."""
    lost: type[GrantLost]
    timeout: type[OperationTimeout]
    token: Callable[[Any], int]
    """Reads the token, or 0, from the answer to the command that claims."""
    withdraw: Callable[..., bool]
    """The command that ends a claim, waiting or holding."""
    release: Callable[..., None] | None
    """The command that gives back what is held; None: `withdraw` does."""
    is_exclusive: bool = True
    """Whether a task that has one would wait for itself if it asked for another."""
    outlives_its_client: bool = False
    """Whether another client can take it over (see folkmoot/hand_over.py)."""


@attrs.frozen
class Ending:
    """Why a grant is not held any more: a word, and the log index that ended it, if known."""

    cause: str
    index: int = 0


class Body(Protocol):
    """Code that a grant guards: the cancel scope of a task, or what tells a thread."""

    def cancel(self) -> None:
        """The grant has ended. Called from the session's loop; must not block or raise."""


class Return(Call[Any]):
    """Gives a grant back as one of several commands, which may be refused together.

    While it is on its way nobody knows whether the grant is held, so it does not count as held. If
    it was refused, it does again.
    """

    __slots__ = ("_holding",)

    def __init__(self, holding: Holding) -> None:
        operation, args = holding.how_to_release()
        super().__init__(holding.resource, operation.__name__, args, None)
        self._holding = holding

    def finished(self) -> None:
        """Wake the task that waits."""
        self._holding.returned(self, is_done=self.error is None)
        super().finished()

    def unheard(self) -> None:
        """The task does not wait for it any more."""
        if self.sequence:
            self._holding.unsure(self)
        else:
            self._holding.returned(self, is_done=False)


class Holding:
    """One claim of this client: asked for, perhaps held, and then over. The client's Guard.

    - `token` is 0 until it is granted, and never changes afterwards.
    - `ending` is set at most once; not by the end of the session once the release was sent.
    - `counts` from the grant until the release is sent or the cluster has ended it, with a
      transaction or without one.
    - `body` is the code that it guards, while there is some.
    """

    def __init__(
        self, resource: ResourceHandle, claims: Claims, words: Words, cursor: str = ""
    ) -> None:
        self.resource = resource
        self.words = words
        self.cursor = cursor
        """Which of a topic's cursors it is about; empty for other primitives."""
        self.request = claims.new_request(resource.client.numbers)
        self.how: tuple[Any, ...] = ()
        """What the release says beside the token."""
        self.part = 1
        """How much of the whole it wants, or holds."""
        self.token = self._session_id = 0
        self.fence = (0, 0)
        self.answer: Any = None
        """The answer to the command that claimed."""
        self.note: Any = None
        """What came along with a grant by event."""
        self.ending: Ending | None = None
        self.counts = False
        self.raised: GrantLost | None = None
        """What the guarded body's statement has raised."""
        self.released: Call[Any] | None = None
        self.is_delivered = True
        self.body: Body | None = None
        self.task: object = None
        """Which runs the body; or the thread that does."""
        self.body_over: Waiter[None] | None = None
        """Done when the body has ended, if somebody waits for that."""
        self.is_kept = False
        """Its body is to end, and it is not given back then: it may be handed over."""
        self._shield: anyio.CancelScope | None = None
        self.returning: Return | None = None
        """The command on its way that gives it back as a part of a transaction."""
        self._was_returned = False
        self._claims = claims

    @property
    def title(self) -> str:
        cursor = f"{self.cursor!r} of " if self.cursor else ""
        return f"the {self.words.name} {cursor}{self.resource.name!r}"

    @property
    def claim(self) -> tuple[int, int]:
        """What the cluster knows it by: resource id, request."""
        return self.resource.resource_id, self.request

    def error(self, ending: Ending) -> GrantLost:
        """What is raised for a grant that has ended so."""
        where = f" at index {ending.index}" if ending.index else ""
        text = f"{self.title} with token {self.token} was lost{where}: {ending.cause}"
        if ending.cause == "expired":
            text += f" (cluster.explain({self.resource.name!r}) tells why)"
        return self.words.lost(text, cause=ending.cause, index=ending.index)

    def end_now(self) -> Ending | None:
        """Why it has ended; also where the client's loop has not come to notice it yet."""
        ending = self.ending
        if ending is not None or self.released is not None:
            return ending
        late = self.counts and self.resource.client.has_expired(self._session_id)
        # Between the two looks the loop (of another thread) may have noted a more precise cause.
        return self.ending or (Ending("expired") if late else None)

    def check(self) -> None:
        """Raise unless it is held."""
        ending = self.end_now()
        if ending is not None:
            raise self.error(ending)
        if self.released is not None or self.returning is not None:
            raise NotHeld(f"{self.title} was released")

    def check_alone(self) -> None:
        """Raise UsageError in a transaction, which gives back by `release` only: before anything of
        how it is given back is changed.
        """
        self.resource.client.check_alone(f"to give back {self.title} so")

    def begin_body(self, task: object) -> None:
        """Note that a task, or a thread, holds it around the code that it runs from now on."""
        self.task = task
        self.resource.client.guarding.setdefault(task, []).append(self)

    def end_body(self) -> None:
        """Note that this code has ended."""
        task, self.task = self.task, None
        mine = self.resource.client.guarding.get(task, [])
        if self in mine:
            mine.remove(self)
            if not mine:
                del self.resource.client.guarding[task]

    async def give_back(self) -> None:
        """Release, and wait for the answer or the end of the session, shielded."""
        if self.resource.client.collector is not None:
            self.check_alone()
        self.counts = False
        self.released = call = self._send_release()
        try:
            with anyio.CancelScope(shield=True) as self._shield:
                await call.wait()
            self.is_delivered = not self._shield.cancelled_caught
        except (SessionEnded, OutcomeUnknown, Unavailable):
            self.is_delivered = False
        except CommandError as error:
            # Where the cluster says why, that event came before this answer.
            if not self._was_returned:
                self.ending = self.ending or Ending(error.code)
            if isinstance(error, BadCommand):  # its arguments were wrong, so it is still held
                self.send_withdraw()
        finally:
            self.forget()

    # Told by Claims, and by the client as its Guard: synchronously, from the session's loop.

    def take(self, token: int, session_id: int) -> None:
        """It is granted: held, if the session under which it was asked for goes on."""
        self.token, self._session_id = token, session_id
        self.fence = (self.resource.resource_id, token)
        self.counts = True
        if self.resource.client.telemetry is not None:
            self.resource.client.telemetry.granted(self)
        self.resource.client.add_guard(self, session_id)

    def on_lost(self, cause: str, index: int) -> None:
        """The session is over."""
        if self.released is None:
            self.lose(Ending(cause, index))
        elif self._shield is not None:
            self._shield.cancel()

    def returned(self, call: Return, *, is_done: bool) -> None:
        """A transaction has given it back, or has not."""
        self.returning = None
        self._was_returned = is_done
        if is_done and self.released is None:
            self.counts, self.released = False, call
            self.forget()

    def unsure(self, call: Return) -> None:
        """A transaction may have given it back, and its task takes it for held, perhaps: so its
        body must end, and it is given back in any case.
        """
        if self.returning is call and self.counts:
            self.returned(call, is_done=True)
            self.send_withdraw()
        if self.released is call:
            self._end(Ending("released"))

    def lose(self, ending: Ending) -> None:
        """The cluster has ended it, or is certain to: nothing is left to release."""
        self._end(ending)
        self.counts = False
        self.forget()

    def revoke(self, ending: Ending) -> None:
        """It is to be given back, once its body has ended."""
        self._end(ending)
        if self.task is None and self.counts:
            self.let_go()

    def let_go(self) -> None:
        """Release, and do not wait for the answer."""
        self.counts = False
        self.released = self._send_release()
        self.forget()

    def keep(self, ending: Ending) -> None:
        """Its body is to end, and then it is decided what becomes of it."""
        self.is_kept = True
        self._end(ending)

    def keep_no_more(self, ending: Ending) -> None:
        """It is given back after all: now, if its body has ended."""
        was_kept, self.is_kept = self.is_kept, False
        if was_kept:
            self.ending = ending
        if was_kept and self.task is None and self.counts:
            self.let_go()

    def forget(self) -> None:
        """Nothing more can happen to it. Idempotent."""
        if self.resource.client.telemetry is not None:
            self.resource.client.telemetry.ended(self)
        self.resource.client.remove_guard(self)
        self._claims.remove(self)
        if self.task is not None:
            self.end_body()

    def send_withdraw(self) -> Call[Any]:
        """End the claim, whether it waits or is granted by now."""
        call = self.resource.insist(self.words.withdraw, *self._claimed())
        self.resource.client.note_withdrawal(self.request, call)
        return call

    def how_to_release(self) -> tuple[Callable[..., object], tuple[object, ...]]:
        """Return the command that gives it back, and its arguments."""
        if self.words.release is None:
            return self.words.withdraw, self._claimed()
        return self.words.release, (self.token, *self.how)

    def _send_release(self) -> Call[Any]:
        if self.words.release is None:
            return self.send_withdraw()
        return self.resource.insist(self.words.release, self.token, *self.how)

    def _claimed(self) -> tuple[object, ...]:
        return (self.cursor, self.request) if self.cursor else (self.request,)

    def _end(self, ending: Ending) -> None:
        if self.ending is None:
            self.ending = ending
        if self.body is not None:
            self.body.cancel()


@instead({"with": "async with grant:", "await": "await grant.release()"})
class Grant:
    """A grant with its fencing token. `async with grant` guards its body."""

    def __init__(self, holding: Holding) -> None:
        self._holding = holding

    @property
    def token(self) -> int:
        """The fencing token: larger than that of every grant of this resource before."""
        return self._holding.token

    @property
    def part(self) -> int:
        """How much is held: the permits of a semaphore; else 1."""
        return self._holding.part

    @property
    def fence(self) -> tuple[int, int]:
        """(resource id, token): `fence=grant` hands it to a write of the toolkit."""
        return self._holding.fence

    @property
    def held(self) -> bool:
        """Whether it is held, as `check` tells."""
        holding = self._holding
        return not (holding.released or holding.returning or holding.end_now())

    def is_of(self, resource: ResourceHandle) -> bool:
        """Whether this resource has granted it."""
        return self._holding.resource is resource

    def is_over_by(self, error: BaseException) -> bool:
        """Whether `error` is what `async with` raised for the loss of this very grant."""
        return error is self._holding.raised

    def check(self) -> None:
        """Raise unless the grant is held. Cheap; may be called from any thread.

        Raises LockLost or LeadershipLost with the cause if it was lost, NotHeld if it was released.
        """
        self._holding.check()

    def error_of_loss(self) -> GrantLost | None:
        """What tells guarded code that cannot be cancelled; None while the grant is not lost.

        Where it comes out of the body, `body_ended` lets it pass.
        """
        holding = self._holding
        ending = holding.end_now()
        if ending is not None and holding.raised is None:
            holding.raised = holding.error(ending)
        return holding.raised

    async def put_back(self) -> None:
        """Give it back as if it had never been taken: nobody has used it."""
        await self.release()

    async def release(self) -> None:
        """Give it back; the next in the queue has it from that same entry on. Idempotent.

        It has been sent when this returns or raises, cancelled or not. The answer is waited for,
        shielded, but not beyond the session, whose end would release as well. Raises NotHeld,
        naming the cause, if the grant was lost before.
        """
        holding = self._holding
        if holding.released is not None:
            return
        if holding.is_kept and holding.counts:  # the program does not want it handed over
            await holding.give_back()
            return
        if holding.resource.client.leaving is not None:
            await holding.resource.client.decided()
        ending = holding.end_now()
        if holding.counts and ending is None:
            await holding.give_back()
            ending = holding.ending
        if ending is not None:
            raise NotHeld(str(holding.error(ending)))

    async def __aenter__(self) -> Self:
        holding = self._holding
        if holding.resource.client.leaving is not None:
            await holding.resource.client.decided()
        holding.check()
        scope = anyio.CancelScope()
        self.guard(scope)
        holding.begin_body(running_task())
        scope.__enter__()
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> bool | None:  # `bool` would tell type checkers that errors of the body may be swallowed
        holding = self._holding
        scope = holding.body
        assert isinstance(scope, anyio.CancelScope), f"{self!r} is left and was not entered"
        task = holding.task
        holding.end_body()
        rest = _leave(scope, kind, error, trace)
        if isinstance(rest, RuntimeError) and task not in (None, running_task()):
            rest = left_elsewhere(f"{holding.title}")
        await self.body_ended(rest)
        if rest is not None and rest is not error:
            raise rest
        return rest is None

    def guard(self, body: Body) -> None:
        """Cancel this body when the grant ends, from now on: what `async with` does first."""
        if self._holding.body is not None:
            raise UsageError(f"{self._holding.title}: this grant guards a body already")
        self._holding.body = body

    async def body_ended(self, error: BaseException | None) -> None:
        """Give the grant back, as the body has ended, with this error or without one.

        Raises LockLost or LeadershipLost, because of `error`, if the grant was lost before.
        """
        holding = self._holding
        holding.body = None
        if holding.body_over is not None:
            holding.body_over.set_result(None)
        # Cancelled, it does not wait for a hand-over: that may be waiting for who has cancelled it.
        stands_still = error is None or isinstance(error, Exception)
        if holding.is_kept and stands_still:
            await holding.resource.client.decided()
        if holding.released is None:
            holding.ending = holding.end_now()
        if holding.counts and not holding.is_kept:
            await holding.give_back()
        if holding.ending is not None and stands_still:
            await holding.resource.client.decided()
        if holding.ending is not None and (error is None or error is not holding.raised):
            lost = holding.raised = holding.error(holding.ending)
            if error is None or isinstance(error, Exception):
                raise lost from error
            error.add_note(f"Also: {lost}")  # a cancellation from outside, or an exit, goes on

    def __reduce__(self) -> NoReturn:
        raise cannot_be_sent(self)

    def __repr__(self) -> str:
        holding = self._holding
        if holding.ending is not None:
            state = f"lost: {holding.ending.cause}"
        elif holding.released is not None:
            state = "released" if holding.is_delivered else "released with its session"
        else:
            state = "held"
        return f"<{type(self).__name__} of {holding.title}, token {self.token}, {state}>"


async def release_together(grant: Grant) -> None:
    """Give a grant back by a single command, as a part of a transaction; a guarded body goes on."""
    holding = grant._holding  # noqa: SLF001 - of this module
    holding.check()
    call = holding.returning = Return(holding)
    try:
        holding.resource.client.issue(call)
        await call.wait()
    except BaseException:  # also where the transaction was given up, with the command on its way
        call.unheard()
        raise


def cannot_be_sent(grant: object) -> UsageError:
    """Return the error for a grant that is pickled, for another process."""
    return UsageError(
        f"{grant!r} cannot be sent: send its `fence`, which any process may give as `fence=`"
    )


G = TypeVar("G", bound=Grant)
R = TypeVar("R")


@instead({"with": "async with ... as held:", "await": "async with ... as held:"})
class Guarded(Generic[G]):
    """`async with` something that is obtained on entering: once, by one task."""

    is_told = False
    """Who holds it was told already what to write."""

    def __init__(self, obtain: Callable[[], Awaitable[G]], title: str) -> None:
        self._obtain: Callable[[], Awaitable[G]] | None = obtain
        self._title = title
        self._grant: G | None = None

    async def obtain(self) -> G:
        """Obtain it, once. Nothing is guarded yet: `async with` does both."""
        obtain, self._obtain = self._obtain, None
        if obtain is None:
            raise UsageError(f"{self._title} was entered before: make a new one")
        self._grant = await obtain()
        return self._grant

    async def __aenter__(self) -> G:
        return await (await self.obtain()).__aenter__()

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> bool | None:
        assert self._grant is not None, f"{self._title} is left and was not entered"
        return await self._grant.__aexit__(kind, error, trace)

    def __repr__(self) -> str:
        return self._title

    def __del__(self) -> None:
        if getattr(self, "_obtain", None) is not None and not self.is_told:
            text = f"{self._title} was never entered, so nothing was guarded: write `async with`"
            warnings.warn(text, RuntimeWarning, stacklevel=2)


class WrongFunction(UsageError):
    """`run` cannot call its function. Unlike what a job raises, that would be so each time."""


async def call_with(function: Callable[[G], Awaitable[R]], grant: G) -> R:
    """Call and await a function that works under a grant. Raises WrongFunction if it is none."""
    answer = function(grant)
    if not isawaitable(answer):
        raise WrongFunction(f"{function!r} returned {answer!r}: run() needs `async def`")
    try:
        return await answer
    except BaseException as error:
        if is_stray_cancellation(error):  # else one job would end each worker, without a word
            raise RuntimeError(
                f"{function!r} raised CancelledError, and its task was not cancelled: catch it "
                "where a task or a future that was cancelled is awaited"
            ) from error
        raise


def check_function(function: object) -> None:
    """Raise UsageError for what was called already."""
    if not callable(function):
        raise UsageError(f"run({function!r}): give the function itself, run(job), not run(job())")


def _leave(
    scope: anyio.CancelScope,
    kind: type[BaseException] | None,
    error: BaseException | None,
    trace: TracebackType | None,
) -> BaseException | None:
    """Leave the body's cancel scope; return what is left of the error that came out of it."""
    try:
        absorbed = scope.__exit__(kind, error, trace)
    except BaseException as rest:  # noqa: BLE001  # a group without the scope's own cancellation
        return rest
    if scope.cancel_called and error is not None and is_stray_cancellation(error):
        return None  # nothing around it is cancelled: the loss is what has ended the body
    return None if absorbed else error
