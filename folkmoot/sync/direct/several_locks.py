"""Acquires the locks of `cluster.locks()` in the calling thread, if all of them are free.

Each lock has a `DirectAcquire`, but their commands travel as one transaction. The event loop does
any waiting, because it reports such a wait for the detection of deadlocks.
"""

# ruff: noqa: SLF001 - this is the direct form of `Locks.obtain()`

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any

from folkmoot.client.resource import Call
from folkmoot.client.session.loan import NeedsLoop
from folkmoot.client.session.loan_transactions import LentTransaction
from folkmoot.core.errors import ClosedError
from folkmoot.primitives.base.grant_proxy import claim_options
from folkmoot.primitives.grants.guarded_grant import Grant
from folkmoot.primitives.locking.locks import AllGranted, Grants, Locks, until_held
from folkmoot.sync.direct.exchange import Exchange
from folkmoot.sync.direct.locks import DirectAcquire
from folkmoot.sync.direct.transactions import new_marker
from folkmoot.sync.runtime.process import this_process

if TYPE_CHECKING:
    from folkmoot.primitives.grants.acquire import Acquisition
    from folkmoot.sync.direct.loan import Loan
    from folkmoot.sync.runtime.host import Caller


class DirectLocks(Exchange):
    """One attempt to acquire several locks, without a lease or a TTL."""

    __slots__ = ("_loan", "_locks", "_parts", "_process", "_until_held", "_waits")
    request: LentTransaction

    def __init__(self, loan: Loan, locks: Locks, caller: Caller) -> None:
        self.results = []
        self._loan, self._locks, self._process = loan, locks, this_process()
        self._parts = [
            DirectAcquire(loan, lock, caller, locks._timeout, None)
            for lock in locks._locks.values()
        ]
        self._waits: list[Acquisition] = []
        """The waits that the event loop has taken over."""

    def send(self) -> dict[str, Grant] | None:
        """Request the locks, and return grants that become valid only after `commit()`.

        Returns None if a lock was not free, or the request needs the event loop.
        """
        loan, options = self._loan, claim_options(None, self._locks._label)
        progress = loan.progress
        try:
            commands = [part.command(options) for part in self._parts]
            self.request = LentTransaction(loan.session, progress, commands)
        except NeedsLoop:
            return None
        if not loan.exchange(progress, self):
            return None
        grants = {}
        for name, part, member in zip(
            self._locks._locks, self._parts, self.request.members, strict=True
        ):
            part.request = member
            if not member.value or (grant := part.begin(member.value)) is None:
                return None
            grants[name] = grant
        return grants

    def commit(self) -> bool:
        """Record the locks in `Loan.claims`. Return False if the loop has taken over."""
        loan = self._loan
        holds = [partial(loan.claims.setdefault, part._claim, part) for part in self._parts]
        return loan.commit(self, *holds, loan.acknowledgement(self))

    def abandon(self) -> None:
        """Withdraw the requests, or release their grants, without waiting."""
        loop = self._process.thread
        if self.is_published and loop is not None and self._process is this_process():
            with suppress(ClosedError):
                loop.post(self._give_up)

    # These methods run in the event loop.

    def adopt(self) -> list[Call[Any]]:
        """Take the requests over in the event loop."""
        self._waits = [part.reopen() for part in self._parts]
        granted = AllGranted([wait.claim for wait in self._waits])
        calls = [part.new_call() for part in self._parts]
        for wait, call in zip(self._waits, calls, strict=True):
            wait.sent(call)
        marker = new_marker(self._loan, len(calls))
        self._until_held = partial(until_held, self._waits, calls, granted, marker.wait, 0)
        return [marker, *calls]

    async def finish(self) -> Grants[Grant]:
        """Wait for the grants, after the event loop has taken the requests over."""
        self._loan.client.check_process()  # a signal handler may have forked
        locks, claims = self._locks, [wait.claim for wait in self._waits]
        return await locks._repeat(lambda _: locks._await(claims, self._waits, self._until_held))

    def _give_up(self) -> None:
        for wait in self._waits:
            wait.give_up()
            wait.claim.group = ()  # a reference cycle would keep their resources open
        if not self._waits:
            for part in self._parts:
                part._give_up()
