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

from folkmoot.core.diagnostics.usage_hints import instead
from folkmoot.core.errors import (
    ClosedError,
    OperationTimeout,
    SessionExpired,
    Unavailable,
    UsageError,
)
from folkmoot.core.runtime import real_time
from folkmoot.core.session.claim_states import GRANTED, Input, State
from folkmoot.core.session.requests import Ending
from folkmoot.core.state.resource_directory import OFFERED_MAX, Directory
from folkmoot.core.types import Duration, seconds
from folkmoot.primitives.base.claim import Claim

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
    """The context manager of `Cluster.hand_over()`. Save the offer that it yields in the block."""

    def __init__(self, client: Client, within: Duration, timeout: Duration | None) -> None:
        self._client = client
        self._within_ms = round(seconds(within, "within") * 1000)
        self._timeout_s = None if timeout is None else seconds(timeout)
        self._kept: list[Claim] = []
        self._waiting: list[Claim] = []
        """Those of tasks that wait for what they have not got."""

    async def __aenter__(self) -> str:
        """End the code that is guarded, and offer what it held; return the offer."""
        client = self._client
        if client.enclosing_grants():
            raise UsageError("hand_over() waits for all lock blocks to end: call it outside them")
        if client.leaving is not None:
            raise UsageError("another hand_over() is in progress: wait for it to end")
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
            self._end("its locks were handed over to another process")
        else:
            await self._give_up()

    async def _end_code(self) -> None:
        """Cancel what is guarded, and wait until it has ended."""
        claims = [one for one in self._client.requests.all() if isinstance(one, Claim)]
        claims = [one for one in claims if one.scope is None]  # leases outlive the client anyway
        self._waiting = [one for one in claims if not one.decided.done]
        for claim in self._waiting:  # their tasks keep waiting until the hand-over is decided
            claim.apply(Input.GIVE_UP)
        held = [one for one in claims if one.state in GRANTED]
        kept = [one for one in held if one.kind.outlives_its_client]
        if len({one.resource for one in kept}) > OFFERED_MAX:
            raise UsageError(f"at most {OFFERED_MAX} locks can be handed over: release some first")
        self._kept = kept
        for claim in held:
            if claim.kind.outlives_its_client:
                claim.apply(Input.KEEP, Ending(HANDED_OVER))
            elif claim.owner is not None:
                claim.revoke(Ending(HANDED_OVER))
            else:  # lost rather than released, so that acknowledging a job raises
                self._client.requests.cancel(claim)
                claim.apply(Input.END, Ending(HANDED_OVER))
        with real_time.move_on_after(self._timeout_s):
            for claim in held:
                await claim.wait_left()
        late = next((one for one in held if one.owner is not None), None)
        if late is not None:
            raise OperationTimeout(
                f"nothing is handed over: the code under {late.title} has not ended in time. Its "
                "lock is released when it ends; the other locks were released"
            )

    async def _offer(self, session_id: int) -> str:
        """Have the cluster keep it for whoever knows a secret."""
        client, secret = self._client, secrets.token_bytes(16)
        kept = [one for one in self._kept if one.state is State.KEPT]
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
        for claim in self._kept:
            claim.apply(Input.KEEP_FAILED, Ending(FAILED))
        for claim in self._waiting:
            text = f"{claim.title} was withdrawn for a hand-over that failed: request it again"
            claim.decided.set_exception(Unavailable(text))
        assert leaving is not None, "it was set when this began"
        leaving.set()

    async def _give_up(self) -> None:
        """Close the session, so that all is free: nobody has the offer."""
        for claim in self._kept:
            claim.apply(Input.END_SESSION)
            claim.apply(Input.KEEP_FAILED, Ending(FAILED))
        with anyio.CancelScope(shield=True):
            await self._client.leave()
        self._end("its locks could not be handed over, and were released")

    def _end(self, why: str) -> None:
        client = self._client
        for claim in self._kept:
            claim.apply(Input.END_SESSION, Ending(HANDED_OVER))
        for claim in self._waiting:
            claim.decided.set_exception(ClosedError(f"this client has ended: {why}"))
        client.end(why)
        assert client.leaving is not None, "it is set while this is entered"
        client.leaving.set()


async def take_over(
    client: Client, offer: str, within: Duration, timeout: Duration | None
) -> list[str]:
    """Take what `hand_over` has offered; return the names of the resources."""
    found = _OFFER.fullmatch(str(offer).strip())
    if found is None:
        raise UsageError(f"take_over({offer!r:.80}): pass the offer string from hand_over()")
    named = int(found[1]), bytes.fromhex(found[2])
    within_ms = round(seconds(within, "within") * 1000)
    return await client.directory.command(Directory.take_over, *named, within_ms, timeout=timeout)
