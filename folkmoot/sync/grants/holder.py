"""Reports a lost grant to its thread, by setting `lost` and interrupting the calls in its block."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from types import FrameType
from typing import TypeVar, cast
from weakref import ref

from folkmoot.client.session.claim_states import GRANTED, State
from folkmoot.client.session.requests import EXPIRED
from folkmoot.core.errors import GrantLost, UsageError
from folkmoot.primitives.grants.guard import ORDERLY, Guard, Role
from folkmoot.primitives.grants.guarded_grant import Grant
from folkmoot.primitives.grants.local_ttl import TTL
from folkmoot.runtime import loggers
from folkmoot.runtime.cancellation import shelter
from folkmoot.sync.runtime.blocks import Block, outer_frame
from folkmoot.sync.runtime.lost import Lost
from folkmoot.sync.runtime.process import Process
from folkmoot.sync.runtime.thread import Caller, is_in_loop, present_call, this_caller, this_process

logger = loggers.general

R = TypeVar("R")


class Holder(Guard):
    """Records which thread relies on a blocking grant, and tells that thread when it has to stop.

    The thread itself opens and closes the grant's block. The holder stays attached to the claim
    until the release is sent.
    """

    role = Role.ACQUIRER
    is_thread = True
    runner: Caller
    _was_stopped = False
    _lost: Lost | None = None
    _block: ref[Block] | None = None
    _calls_when_asked: frozenset[object] | None = None
    _users: set[ref[Caller]] | None = None
    """The threads that have used the grant. None unless it came from `acquire()` on a non-reentrant
    mutex, which any thread may release.
    """

    def __init__(self, grant: Grant, acquirer: Caller, process: Process) -> None:
        claim = self.claim = grant._claim  # noqa: SLF001
        self.process = process
        self.runner, self._stops_before = acquirer, acquirer.stops
        self._grant = grant
        Guard.__init__(self, claim, int)  # the methods that stop the thread set `lost` themselves

    @property
    def lost(self) -> Lost:
        """The event that tells the thread to stop. Most grants never need one."""
        if self._lost is None:  # `setdefault` makes the thread and the event loop agree on one
            vars(self).setdefault("_lost", Lost(partial(is_lost, [self._grant], self.process)))
        return cast("Lost", self._lost)

    @property
    def runners(self) -> tuple[object, ...]:
        """The thread that acquired or entered the grant, and any others that have used its mutex
        and may therefore release it.
        """
        return (self.runner, *filter(None, (user() for user in tuple(self._users or ()))))

    @property
    def block(self) -> Block | None:
        """The grant's `with` block, while that is open."""
        block = None if self._block is None else self._block()
        return block if block is not None and block.is_open else None

    @property
    def is_aware(self) -> bool:
        """Whether the thread has been told to stop, and has noticed."""
        return self.lost.was_seen

    @property
    def may_be_aware(self) -> bool:
        """Whether the thread has noticed this grant's request to stop, or has been told to stop by
        another of its grants while holding this one.
        """
        return self.is_aware or self.runner.stops - self._stops_before > self._was_stopped

    @property
    def deserves_time(self) -> bool:
        """Whether the program's exit should give the thread the full time to clean up.

        That applies to a thread in a critical section that has noticed the request to stop. It also
        applies if an `on_lost` function of a campaign has to run, unless the thread is still
        blocked in a call from before the request, and so cannot see `lost`.
        """
        is_stuck = not self._calls().isdisjoint(self._calls_when_asked or ())
        return super().deserves_time or (self.has_epilogue and not is_stuck)

    @property
    def is_in_call(self) -> bool:
        """Whether a call to the cluster is in progress inside the grant's block."""
        return bool(self._calls())

    def report_to(self, lost: Lost) -> None:
        """Replace the holder's `lost` event with one that the application already has."""
        self._lost = lost

    def enter(self, statement: FrameType | None) -> Block:
        """Open the grant's block around the code in the frame `statement`.

        The caller must keep the returned block alive. It must then check that the claim is still
        held, because the event loop may have revoked the grant just before the block opened.
        """
        if self._block is not None and self.block is not None:
            raise UsageError(f"{self._grant!r} is already entered: use it in one `with` block")
        runner = self.runner = self.process.host.local.caller
        self._stops_before = runner.stops
        block = Block(runner, self.claim, self._grant.error_of_loss, statement)
        block.cleanup, self._block = self, ref(block)
        self.process.blocks.enter(block)
        self.role = Role.BLOCK
        return block

    def enter_mutex(self, *, is_transferable: bool) -> None:
        """Begin the critical section of `mutex.acquire()`, which has no `with` block.

        The caller must then check that the claim is still held.
        """
        self.role, self._users = Role.MUTEX, set() if is_transferable else None

    def note_use(self) -> None:
        """If any thread may release this mutex, record that the calling thread relies on it."""
        if self._users is not None and not is_in_loop():
            self._users.add(ref(this_caller(), self._users.discard))

    def note_check(self) -> None:
        """For a grant from `mutex.acquire()`, record that this thread has checked that it is held.

        Losing such a grant does not interrupt the thread's calls, so a failed check counts as
        noticing the loss.
        """
        if self.role is Role.MUTEX:
            self.note_use()
            if self.claim.ending is not None:
                self.lost.was_seen = True

    def close_block(self) -> None:
        """Mark the grant's `with` block as left, so that losing the grant interrupts no later call.

        Safe from any thread, and idempotent.
        """
        if self._block is not None and (block := self._block()) is not None:
            self.process.blocks.leave(block)

    # These methods run in the event loop.

    async def run(self, function: Callable[[], R]) -> R:
        """Run a function inside the grant's block, in the thread that waits for the current
        task.
        """

        def in_thread() -> R:
            try:
                _block = self.enter(outer_frame())
                return function()
            finally:
                self.close_block()

        result: R = await present_call().call_back(in_thread, self.ask_to_stop)
        return result

    async def report_late_entry(self) -> None:
        """Tell a close or hand-over in progress that the thread has just entered a critical
        section.
        """
        if (leaving := self.claim.client.leaving) is not None:
            leaving.stop_latecomer(self.claim)

    def expect_epilogue(self) -> None:
        """Record that a campaign's `on_lost` function has to run when the grant ends."""
        self.has_epilogue = True

    def rest(self) -> None:
        """Record that the thread no longer works under the grant. This does not release it."""
        self.role = Role.LISTENER

    def ask_to_stop(self) -> None:
        """Set the `lost` event, without interrupting the thread's calls to the cluster."""
        if self._calls_when_asked is None:
            self._calls_when_asked = self._calls()
        self._count_stop()
        self.lost.set()

    def stop(self) -> None:
        """Set the `lost` event, and report a lost grant to the calls inside its `with` block."""
        self._count_stop()
        self.lost.set()
        block = self.block
        if block is not None and (error := self._grant.error_of_loss()) is not None:
            for on_loss in block.calls:
                on_loss(error)
            if error.cause not in ORDERLY:
                what = self._describe(error)
                logger.warning("%s; its thread was notified, but cannot be stopped", what)

    def _count_stop(self) -> None:
        if not self._was_stopped:
            self._was_stopped = True
            self.runner.stops += 1

    def on_final(self) -> None:
        """Detach from the ended claim if the thread only acquired the grant and never entered it,
        unless the `on_lost` function of a campaign has to run.

        The cycle between the claim and this holder would otherwise keep the resource open.
        """
        if self.role is Role.ACQUIRER and not self.has_epilogue:
            self.leave()

    def _describe(self, error: GrantLost) -> str:
        claim = self.claim
        if claim.state is not State.REVOKED or error.cause == EXPIRED:
            return str(error)
        limit = "an operator evicts the holder"
        if error.cause == TTL:
            limit = f"{shelter.CLEANUP_TIMEOUT_S:g} s have passed"
        return (
            f"{claim.title} with token {claim.token} must be released ({error.cause}), and stays "
            f"held until its block ends or {limit}"
        )

    def admit(self) -> bool:
        """Return whether the thread may still make calls in order to clean up.

        It may if its own program stopped it (by a close, a hand-over or a job's time limit), and
        the grant has not been released yet.
        """
        state, ending = self.claim.status
        return state in GRANTED and ending is not None and ending.cause in ORDERLY

    def note_interruption(self) -> None:
        """Record that the thread knows it has to stop, because a call has raised `GrantLost`."""
        self.lost.was_seen = True

    def _calls(self) -> frozenset[object]:
        return frozenset(() if (block := self.block) is None else block.calls)


def is_lost(grants: Iterable[Grant], process: object) -> bool:
    """Return whether one of the grants is lost, or this is a forked child of `process`."""
    return process is not this_process() or any(one.error_of_loss() for one in grants)
