"""Tells the cluster what a waiting caller holds, so that it can detect deadlocks.

A report names the claims of one session (`core/state/sessions/deadlock.py`). A shared:// cluster
has a second session for mutexes, so a thread can hold a grant in one session and wait in the other.
A temporary helper lock, the *link*, then joins two reports into one chain:

    the holding session reports     holds the thread's grants, waits for the link
    the waiting session reports     holds the link, waits for what the thread wants

The link is an ordinary lock, so the servers need no special support, and remove it once it is
unused.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from contextlib import ExitStack, suppress
from typing import Any

import anyio

from folkmoot.core.client.resource import Call, ResourceHandle, Undo
from folkmoot.core.errors import Deadlock, FolkmootError
from folkmoot.core.runtime import real_time
from folkmoot.core.runtime.backend import ON_BEHALF_OF
from folkmoot.core.runtime.wakeup import Waiter
from folkmoot.core.session.claim_states import GRANTED
from folkmoot.core.state.sessions.deadlock import NAMED_MAX
from folkmoot.primitives.base.grant_machine import HeldMachine
from folkmoot.primitives.grants.claim import Claim

LINK_AFTER_S = 0.5
"""Seconds before a wait is reported for deadlock detection across the two sessions of a shared://
cluster, when the caller holds a grant in one session and waits in the other.

That report needs a temporary lock and several commands, which short waits should not pay for.
"""
_LINK_PREFIX = "folkmoot-wait/"
_LINK_IN_MESSAGE = re.compile(rf"held by [^,]*, who waits for '{_LINK_PREFIX}[\d-]+', ")

Places = list[list[int]]
"""Claims as the cluster names them: [resource ID, request number]."""


async def wait_reported(claims: Sequence[Claim]) -> None:
    """Wait for the claims of one call. Raise Deadlock if the cluster finds a cycle of waits."""
    waiter, client = claims[0].decided, claims[0].client
    waits = [one for one in claims if not one.token]
    holds = [one for one in claims if one.token]
    holds += [one for one in client.enclosing_grants() if isinstance(one, Claim)]
    elsewhere = held_by_sibling(claims[0])
    if len(waits) + len(holds) < 2 and not elsewhere:
        await waiter.wait()
        return
    with _Reports(waiter) as reports:
        if len(waits) + len(holds) > 1:
            reports.send(client, _places(waits), _places(holds))
        if elsewhere and client.is_running:
            reports.link_later(waits, holds, elsewhere)
        await waiter.wait()


def held_by_sibling(claim: Claim) -> list[Claim]:
    """Return the granted claims whose blocks enclose the caller, but that a sibling client holds.

    A shared:// cluster has two sibling clients: its main one, and one for mutexes.
    """
    client = claim.client
    around = (one for one in client.guarding.enclosing() if isinstance(one, Claim))
    foreign = (one for one in around if one.client is not client and one.state in GRANTED)
    return [one for one in foreign if one.client in client.siblings]


class _Reports(ExitStack):
    """Reports to the cluster what a blocked caller awaits and holds, for deadlock detection.

    Leaving this context manager withdraws the reports.
    """

    def __init__(self, waiter: Waiter[None]) -> None:
        super().__init__()
        self._waiter = waiter

    def send(self, client: Any, waits: Places, holds: Places) -> None:
        """Tell the cluster which claims one caller awaits and holds, for deadlock detection.

        This replaces an earlier report of the same claims. Each list is cut to its last
        `NAMED_MAX`.
        """
        number = next(client.numbers)
        args = number, waits[-NAMED_MAX:], holds[-NAMED_MAX:]
        call = Undo(client.directory, "blocked", args, None)
        call.waiter = _DetectionResult(self._waiter)
        call.issue()
        self.callback(_report_unblocked, client.directory, number)

    def link_later(self, waits: list[Claim], holds: list[Claim], elsewhere: list[Claim]) -> None:
        """After `LINK_AFTER_S`, extend deadlock detection to the grants `elsewhere`.

        The waiting caller holds those grants in the other session of its shared:// cluster.
        """
        waiting, holding, scope = waits[0].client, elsewhere[0].client, anyio.CancelScope()

        async def link() -> None:
            ON_BEHALF_OF.set(None)  # do not attribute these commands to the waiting thread
            with scope, suppress(FolkmootError), _Reports(self._waiter) as reports:
                await real_time.sleep(LINK_AFTER_S)
                name = f"{_LINK_PREFIX}{waiting.session_id}-{next(waiting.numbers)}"
                held = await reports.request(waiting, name)
                awaited = await reports.request(holding, name)
                reports.send(holding, [awaited], _places(elsewhere))
                # This command has no effect, but its response shows that the holding session's
                # report has been applied.
                await _report_unblocked(holding.directory, next(holding.numbers)).wait()
                reports.send(waiting, _places(waits), [*_places(holds), held])
                await anyio.sleep_forever()

        self.callback(scope.cancel)
        waiting.start_task(link)

    async def request(self, client: Any, name: str) -> list[int]:
        """Request a helper lock, and return [resource ID, request number].

        One of the caller's two sessions holds this lock and the other awaits it, so that deadlock
        detection sees their dependency.
        """
        resource, number = client.resource(name, "lock"), next(client.numbers)
        call = resource.send("acquire", number, None)
        self.callback(resource.undo, HeldMachine.withdraw, number)
        await call.wait()
        return [resource.resource_id, number]


class _DetectionResult(Waiter[None]):
    """Receives the result of deadlock detection, and fails the waiting task on a deadlock."""

    __slots__ = ("_task",)

    def __init__(self, task: Waiter[None]) -> None:
        super().__init__()
        self._task = task

    def set_exception(self, error: BaseException) -> None:
        """Forward a Deadlock, without the internal helper locks in its message. Ignore other
        errors.
        """
        if isinstance(error, Deadlock):
            text, links = _LINK_IN_MESSAGE.subn("", str(error).removesuffix(f" ({error.hint})"))
            self._task.set_exception(Deadlock(text) if links else error)


def _places(claims: Iterable[Claim]) -> Places:
    return [[one.resource.resource_id, one.key] for one in claims]


def _report_unblocked(directory: ResourceHandle, number: int) -> Call[Any]:
    return Undo(directory, "unblocked", (number,), None).issue()
