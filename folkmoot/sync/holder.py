"""The link between a claim and the threads that rely on it, including at interpreter exit."""

from __future__ import annotations

import asyncio
from functools import partial
from operator import call
from weakref import ref

from folkmoot.core.diagnostics import loggers
from folkmoot.core.errors import UsageError
from folkmoot.core.session.claim_states import State
from folkmoot.core.session.requests import CLOSED, Ending
from folkmoot.primitives.base.guarded_grant import Grant, claim_of
from folkmoot.sync.blocks import Block
from folkmoot.sync.lost import Lost
from folkmoot.sync.proxy import open_sessions
from folkmoot.sync.shutdown import before_the_end
from folkmoot.sync.thread import Caller, this_process

logger = loggers.general

_HOLDERS: set[ref[Holder]] = set()
"""Any thread adds to it, so a `WeakSet` could not be iterated."""


class Holder:
    """Reports the loss of a grant to threads. Created in the event loop."""

    def __init__(self, grant: Grant, acquirer: Caller) -> None:
        self.process = this_process()
        self.claim = claim_of(grant)
        self.lost = Lost(partial(_is_lost, grant, self.process))
        self.thread = acquirer
        """The thread that entered the grant, or else the one that acquired it."""
        self._grant = grant
        self._block: ref[Block] | None = None
        self._is_cleaning_up = False
        _HOLDERS.add(ref(self, _HOLDERS.discard))

    @property
    def block(self) -> Block | None:
        """The grant's `with` block, while that is open."""
        block = None if self._block is None else self._block()
        return block if block is not None and block.is_open else None

    def enter(self) -> Block:
        """Open the block around the calling code. The caller must keep the result alive."""
        if self.block is not None:
            raise UsageError(f"{self._grant!r} guards a body already")
        self.thread = self.process.host.local.caller
        block = Block(self.thread, self.claim, self._grant.error_of_loss)
        block.cleanup, self._block = self, ref(block)
        self.process.blocks.enter(block)
        return block

    def leave(self) -> None:
        """Close the block, from any thread. Idempotent."""
        if (block := self.block) is not None:
            self.process.blocks.leave(block)

    def detach(self) -> None:
        """Declare that no thread works under the grant, so the program's exit need not wait."""
        _HOLDERS.discard(ref(self))

    def cancel(self) -> None:
        """Report the loss, and interrupt the calls inside the block. In the event loop."""
        self.lost.set()
        block = self.block
        if self._is_cleaning_up and self.admit():
            return
        if block is not None and (error := self._grant.error_of_loss()) is not None:
            if error.cause not in (CLOSED, "handed over"):  # by this program
                logger.warning("%s; its thread was notified, but cannot be stopped", error)
            for interrupt in tuple(block.calls):
                interrupt(error)
                self.note_interruption()

    @property
    def is_aware(self) -> bool:
        """Whether the thread has been told to stop, and has noticed."""
        return self.lost.was_seen

    def admit(self) -> bool:
        """Let the thread clean up if its own program has stopped it: the grant is still held."""
        state, ending = self.claim.status
        self._is_cleaning_up = (
            state is State.REVOKED and ending is not None and ending.cause == CLOSED
        )
        return self._is_cleaning_up

    def note_interruption(self) -> None:
        """Record that a call in the block has raised the loss."""
        self.lost.was_seen = True


def _is_lost(grant: Grant, process: object) -> bool:
    return process is not this_process() or grant.error_of_loss() is not None


class _Sessions:
    """The sessions of this process at interpreter exit."""

    def ask_holders(self, me: Caller) -> bool:
        """Ask the other threads to release their grants; return whether any still hold one."""
        for session in open_sessions():
            if session.is_started:
                session.cluster.client.is_ending = True
        found = [one for one in _beside(me) if one.block is not None or one.claim.is_relied_on]
        for holder in found:
            holder.lost.set()
        return bool(found)

    def is_cleaning_up(self, me: Caller) -> bool:
        """Whether another thread has noticed the request to stop, and is still in its block."""
        return any(one.is_aware and one.block is not None for one in _beside(me))

    def end_waits(self, me: Caller) -> bool:
        """Revoke the grants whose blocks wait in a call; return whether there are any."""
        found = [one for one in _beside(me) if (block := one.block) is not None and block.calls]
        for holder in found:
            holder.claim.revoke(Ending(CLOSED))
        return bool(found)

    async def close(self) -> None:
        """Close all sessions."""
        await asyncio.gather(*(one.close() for one in open_sessions()), return_exceptions=True)


def _beside(me: Caller) -> list[Holder]:
    alive = filter(None, map(call, _HOLDERS.copy()))
    here = [one for one in alive if one.process is this_process()]
    return [one for one in here if one.thread is not me and one.thread.is_alive]


before_the_end(_Sessions())
