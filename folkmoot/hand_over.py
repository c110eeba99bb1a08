"""Handing what a process holds to the one that takes its place: `Cluster.hand_over`, `take_over`.

    1. the old process ends the code that its locks guard, and offers them under a secret
    2. it writes the offer down, and ends; its session lives on, so nobody else is granted anything
    3. the new process names the offer: in one entry the locks are its own, under new tokens
    4. its tasks ask for them as always, and have them at once

While a client hands over, its tasks stand still where they leave a guarded body, or ask for another
lock: nothing is raised there that could end the program before the offer is written down. They hear
what has become of it when that is decided.
"""

from __future__ import annotations

import hashlib
import re
import secrets
from types import TracebackType
from typing import TYPE_CHECKING

import anyio

from folkmoot.core.errors import (
    ClosedError,
    OperationTimeout,
    SessionExpired,
    Unavailable,
    UsageError,
)
from folkmoot.core.state.resource_directory import OFFERED_MAX, Directory
from folkmoot.core.types import Duration, seconds
from folkmoot.core.usage_hints import instead
from folkmoot.core.wakeup import Waiter
from folkmoot.primitives._acquire import Claims, OpenClaim
from folkmoot.primitives._guarded_grant import Ending, Holding
from folkmoot.transport.backend import caller

if TYPE_CHECKING:
    from folkmoot.core.client.client import Client

HANDED_OVER = "handed over"
FAILED = "hand-over failed"
_OFFER = re.compile(r"(\d{1,18})-([0-9a-f]{32})")


@instead(
    {
        "with": "async with cluster.hand_over() as offer:",
        "await": "async with cluster.hand_over() as offer:",
    }
)
class HandOver:
    """`async with cluster.hand_over() as offer`: in its body the offer is to be written down."""

    def __init__(self, client: Client, within: Duration, timeout: Duration | None) -> None:
        self._client = client
        self._within_ms = round(seconds(within, "within") * 1000)
        self._timeout_s = None if timeout is None else seconds(timeout)
        self._kept: list[Holding] = []
        self._waiting: list[OpenClaim] = []
        """Those of tasks that wait for what they have not got."""

    async def __aenter__(self) -> str:
        """End the code that is guarded, and offer what it held; return the offer."""
        client = self._client
        if client.guarding.get(caller()):
            raise UsageError("hand_over() waits for the code that locks guard: call it outside")
        if client.leaving is not None:
            raise UsageError("hand_over() was called before, and is under way")
        await client.wait_ready(self._timeout_s)
        client.leaving, session_id = anyio.Event(), client.session_id
        try:
            await self._end_code()
        except BaseException:
            self._stay()
            raise
        try:
            return await self._offer(session_id)
        except BaseException:
            await self._give_up()
            raise

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        """Close the client. Where the body has failed, all is given back."""
        if error is None:
            self._end("what it held is left to another process")
        else:
            await self._give_up()

    async def _end_code(self) -> None:
        """Cancel what is guarded, and wait until it has ended."""
        client = self._client
        for listener in client.listeners:
            if isinstance(listener, Claims):
                self._waiting += listener.suspend()
        held = [one for one in client.guards if isinstance(one, Holding) and not one.released]
        self._kept = [one for one in held if one.words.outlives_its_client]
        if len({one.resource for one in self._kept}) > OFFERED_MAX:
            raise UsageError(f"so many locks are held: {OFFERED_MAX} can be handed over")
        running = [one for one in held if one.task is not None]
        for holding in running:
            holding.body_over = Waiter()
        for holding in held:
            if holding.words.outlives_its_client:
                holding.keep(Ending(HANDED_OVER))
            elif holding.task is not None:
                holding.revoke(Ending(HANDED_OVER))
            else:  # not released: for a job that would say that it is done
                holding.send_withdraw()
                holding.lose(Ending(HANDED_OVER))
        with anyio.move_on_after(self._timeout_s) as scope:
            for holding in running:
                assert holding.body_over is not None, "it was made above"
                await holding.body_over.wait()
        if scope.cancelled_caught:
            late = next(one for one in running if one.body_over and not one.body_over.done)
            raise OperationTimeout(
                f"nothing is handed over: the code under {late.title} has not ended in time. Its "
                "lock is given back when it does, the others now"
            )

    async def _offer(self, session_id: int) -> str:
        """Have the cluster keep it for whoever knows a secret."""
        client, secret = self._client, secrets.token_bytes(16)
        kept = [one for one in self._kept if one.counts]
        ids = sorted({one.resource.resource_id for one in kept})
        digest = hashlib.sha256(secret).digest()
        client.leave_all_but(set(ids))  # as the offer does
        client.core.reads.repeat()  # those under way may be answered behind it
        call = client.directory.send(Directory.offer, digest, self._within_ms, ids)
        await call.wait(self._timeout_s)
        if call.session_id != session_id:
            raise SessionExpired("nothing is handed over: the session was lost, with all it held")
        return f"{session_id}-{secret.hex()}"

    def _stay(self) -> None:
        """Go on as before: nothing was offered. What was cancelled is given back."""
        leaving, self._client.leaving = self._client.leaving, None
        for holding in self._kept:
            holding.keep_no_more(Ending(FAILED))
        for claim in self._waiting:
            text = f"{claim.holding.title} was withdrawn, and can be asked for again"
            claim.waiter.set_exception(Unavailable(text))
        assert leaving is not None, "it was set when this began"
        leaving.set()

    async def _give_up(self) -> None:
        """Close the session, so that all is free: nobody has the offer."""
        for holding in self._kept:
            holding.ending = Ending(FAILED)
        with anyio.CancelScope(shield=True):
            await self._client.leave()
        self._end("its locks could not be handed over, and are given back")

    def _end(self, why: str) -> None:
        client = self._client
        for holding in self._kept:
            holding.lose(Ending(HANDED_OVER))
        for claim in self._waiting:
            claim.waiter.set_exception(ClosedError(f"this client has ended: {why}"))
        client.end(why)
        assert client.leaving is not None, "it is set while this is entered"
        client.leaving.set()


async def take_over(
    client: Client, offer: str, within: Duration, timeout: Duration | None
) -> list[str]:
    """Take what `hand_over` has offered; return the names of the resources."""
    found = _OFFER.fullmatch(str(offer).strip())
    if found is None:
        raise UsageError(f"take_over({offer!r:.80}): give what hand_over() gave")
    named = int(found[1]), bytes.fromhex(found[2])
    within_ms = round(seconds(within, "within") * 1000)
    return await client.directory.command(Directory.take_over, *named, within_ms, timeout=timeout)
