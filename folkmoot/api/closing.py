"""The first step of closing a cluster: the code under its grants ends while they are still held.

    1. tasks that are already cancelled finish their cleanup undisturbed
    2. the remaining blocks are told to stop, and nothing new is granted, as during a hand-over

Both steps together take at most CLEANUP_TIMEOUT_S. The session works normally until then, so a
final fenced write succeeds, and no successor starts early.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

import anyio

from folkmoot.core.client.client import Client
from folkmoot.core.runtime import real_time
from folkmoot.core.session.claim_states import GRANTED, Input
from folkmoot.core.session.requests import CLOSED, Ending
from folkmoot.core.types import ConnectionState
from folkmoot.primitives.base.claim import Claim
from folkmoot.transport import shelter
from folkmoot.transport.backend import caller

_POLL_S = 0.01
_ENDING = Ending(CLOSED, 0, "closed by the client")


class Closing:
    """Waits for the holders of one client's grants."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._excluded: set[object] = set()
        """The tasks and threads that wait in `close()`, and the grants around those calls."""

    def exclude_caller(self) -> None:
        """Do not wait for the running code, which is about to wait for the close."""
        self._excluded.update((caller(), *self._client.guarding.enclosing()))

    async def end_holders(self) -> None:
        """End the code under the grants. Shielded. The caller must close the session at once."""
        client = self._client
        if client.state is ConnectionState.CLOSED or not self._held():
            return
        with real_time.move_on_after(shelter.CLEANUP_TIMEOUT_S, shield=True) as waiting:
            await _until(lambda: not any(_is_cancelled(_holder(one)) for one in self._held()))
            if client.leaving is None and self._blocks():  # otherwise a hand-over ends them
                await self._stop_blocks()
        if waiting.cancelled_caught and (late := self._blocks() or self._held()):
            client.warn(
                f"the code under {late[0].title} did not end within "
                f"{shelter.CLEANUP_TIMEOUT_S:g} s of closing the cluster, and may overlap with the "
                "next holder: wait for that code before closing"
            )

    async def _stop_blocks(self) -> None:
        leaving = self._client.leaving = anyio.Event()
        waiting = [one for one in self._claims() if not one.decided.done]
        for claim in waiting:
            claim.apply(Input.GIVE_UP)
        try:
            await self._revoke_blocks()
        finally:
            for claim in waiting:
                claim.on_closing()
            leaving.set()

    async def _revoke_blocks(self) -> None:
        while blocks := self._blocks():  # a thread may still enter a grant that it has acquired
            for claim in blocks:
                if claim.ending is None:
                    claim.revoke(_ENDING)
            await real_time.sleep(_POLL_S)

    def _claims(self) -> list[Claim]:
        return [one for one in self._client.requests.all() if isinstance(one, Claim)]

    def _held(self) -> list[Claim]:
        """Return the grants whose holders are running, other than those that are closing."""
        return [
            claim
            for claim in self._claims()
            if claim.state in GRANTED
            and self._excluded.isdisjoint((claim, _holder(claim)))
            and _is_running(_holder(claim))
        ]

    def _blocks(self) -> list[Claim]:
        return [one for one in self._held() if one.owner is not None]


async def _until(condition: Callable[[], bool]) -> None:
    while not condition():
        await real_time.sleep(_POLL_S)


def _holder(claim: Claim) -> object:
    """Return the task or thread in the grant's block, or else the one that acquired it."""
    return claim.owner or claim.requester[1]()


def _is_cancelled(holder: object) -> bool:
    return isinstance(holder, asyncio.Task) and holder.cancelling() > 0


def _is_running(holder: object) -> bool:
    if isinstance(holder, asyncio.Task):
        return not holder.done()
    if (coroutine := getattr(holder, "coro", None)) is not None:  # a task of trio
        return getattr(coroutine, "cr_frame", True) is not None
    return bool(getattr(holder, "is_alive", False))  # a thread of `folkmoot.sync`
