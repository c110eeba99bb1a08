"""Provisional claims: requests for locks and the like that are dropped if the caller goes away.

Pure: no I/O, no clock, no randomness.

A lease, or a session with the process lifetime, keeps its grants while its client is silent. A wait
must not last that long, or a stopped or dead waiter would become the holder. So a claim that has to
wait is *provisional*, if its request promised a confirmation (`core/protocol/confirmation.py`):

- Its *askers* are the sessions that requested it. One stops being an asker when it ends, or has
  been silent for its timeout. With the last one the claim is dropped, whether it waits or holds.
- It stops being provisional when its grant is confirmed, or is returned by a repeated request, or
  when a call that promised nothing repeats the request. It never becomes provisional again.
- If one claim of a transaction waits, the caller has received none, so the others count as waiting.

The caller proceeds only after its confirmation has committed. The log therefore decides this race:

    1. the claim is granted, and the event asks for a confirmation
    2. the client is stopped; its timeout passes, and the claim is dropped
    3. it resumes and confirms, with the grant as the fence: that fails, and it asks again
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from typing import TYPE_CHECKING, NamedTuple, Protocol

from folkmoot.core.protocol.confirmation import (
    CONFIRMATION_LEVEL,
    WILL_CONFIRM_BIT,
    will_confirm,
)
from folkmoot.core.protocol.levels import PROGRAM, Levels, level_of

if TYPE_CHECKING:
    from folkmoot.core.state.deadlines import Deadlines
    from folkmoot.core.state.resources.resource import Resource
    from folkmoot.core.state.sessions.session_state import ClaimKey, Session
    from folkmoot.core.state.sessions.table import SessionTable
    from folkmoot.core.state.snapshot_freeze import Changes
    from folkmoot.core.state.work_budget import WorkBudget

AWAITED_MAX = 10_000
"""The most provisional claims that one session may await.

This bounds the work of dropping them all in one entry when the session falls silent. Further claims
are not provisional, and so last as long as the lease or process that owns them.
"""
_DROP_WORK = 10


class _Entry(Protocol):
    """The part of `EntryContext` that this module uses."""

    resource: Resource
    session: int
    levels: Levels
    folkmoot_attempt: int | None
    budget: WorkBudget

    def call_hook(self, resource: Resource, method: str, *args: object) -> bool: ...


class _Request(NamedTuple):
    asker: Session | None
    """The requesting session, or None if it did not promise to confirm receiving the grant."""
    is_new: bool
    waits: bool


class ProvisionalClaims:
    """Tracks provisional claims, as an index of the replicated `Session.awaited` sets.

    - A claim is in `_askers` only while its machine has it. Between entries it has an asker.
    """

    def __init__(
        self, context: _Entry, sessions: SessionTable, changes: Changes, deadlines: Deadlines
    ) -> None:
        self.sender = 0
        """The ID of the current command's sending session. Valid only if it acts for a lease."""
        self._context = context
        self._sessions = sessions
        self._changes = changes
        self._deadlines = deadlines
        self._askers: dict[int, dict[ClaimKey, set[Session]]] = {}
        """The sessions that await each provisional claim, by resource ID and claim."""
        self._count_by_owner = Counter[int]()
        self._transaction: dict[ClaimKey, _Request] | None = None

    # Called by the current resource's machine

    @property
    def level(self) -> int:
        """The feature level as of the current entry."""
        return level_of(self._context.levels, PROGRAM)

    def requested(self, request: int, *, is_new: bool, waits: bool) -> None:
        """Note that the current command has made or repeated a claim."""
        if is_new and not waits and self._transaction is None:
            return
        key = self._context.resource.id, self._context.session, request
        made = _Request(self._promiser(request), is_new, waits)
        if self._transaction is None:
            self._settle({key: made})
        else:
            self._transaction[key] = made

    def granted(self, owner: int, request: int) -> bool:
        """Note a grant to a waiter. Return whether the grant's event must ask for a confirmation.

        A confirmation is needed if the owner has any provisional claim, even a different one,
        because both claims may belong to the same call.
        """
        key = self._context.resource.id, owner, request
        if self._transaction and key in self._transaction:
            self._transaction[key] = self._transaction[key]._replace(waits=False)
        return owner in self._count_by_owner

    def ended(self, owner: int, request: int) -> None:
        """Note that a claim no longer exists."""
        if self._askers or self._transaction:
            self.forget((self._context.resource.id, owner, request))

    # Called by the multiplexer

    def begin_transaction(self) -> None:
        """Treat the claims that are requested until `end_transaction` as those of one call."""
        self._transaction = {}

    def end_transaction(self) -> None:
        """Decide which claims of the transaction are provisional."""
        requests, self._transaction = self._transaction, None
        if requests:
            self._settle(requests)

    def forget(self, key: ClaimKey) -> None:
        """Stop treating a claim as provisional."""
        resource_id, owner, _ = key
        if self._transaction:
            self._transaction.pop(key, None)
        if not self._has(key):
            return
        for asker in self._askers[resource_id].pop(key):
            self._changes.touch_session(asker)
            asker.awaited.remove(key)
        if not self._askers[resource_id]:
            del self._askers[resource_id]
        self._count_by_owner[owner] -= 1
        if not self._count_by_owner[owner]:
            del self._count_by_owner[owner]

    def forget_resource(self, resource_id: int) -> None:
        """Forget the claims on a resource that is deleted or broken."""
        for key in [*self._askers.get(resource_id, ()), *(self._transaction or ())]:
            if key[0] == resource_id:
                self.forget(key)

    def remove_asker(self, session: Session) -> None:
        """Withdraw an ended or timed-out session from the provisional claims that it awaits.

        A claim that no other session awaits is dropped from its machine, even if it was granted.
        """
        self._changes.touch_session(session)
        # Later requests go first, so that dropping one claim rarely grants another of them.
        for key in sorted(session.awaited, reverse=True):
            if key not in session.awaited:
                continue  # it ended as a result of an earlier step
            resource_id, owner, request = key
            self._context.budget.count_work(_DROP_WORK)
            if len(askers := self._askers[resource_id][key]) > 1:
                askers.remove(session)
                session.awaited.remove(key)
                continue
            self.forget(key)
            holder = self._sessions.get(owner) or self._sessions.leaving.get(owner)
            if holder is not None and (resource := holder.opened.get(resource_id)) is not None:
                self._context.call_hook(resource, "folkmoot_drop_claim", owner, request)

    def restore(self, sessions: Iterable[Session]) -> None:
        """Build the index for restored sessions."""
        for session in sessions:
            for key in session.awaited:
                self._index(key, session)

    def _promiser(self, request: int) -> Session | None:
        """Return the current command's session if it promised to confirm receiving the grant.

        A promise counts only from the feature level `CONFIRMATION_LEVEL`, and only if the grant's
        owner is a lease or a session that ends with its process. Otherwise return None.
        """
        context = self._context
        if self.level < CONFIRMATION_LEVEL:
            return None
        if (attempt := context.folkmoot_attempt) is not None:
            return self._sessions.get(self.sender) if attempt >= WILL_CONFIRM_BIT else None
        session = self._sessions.get(context.session)
        return session if session and session.witness and will_confirm(request) else None

    def _settle(self, requests: dict[ClaimKey, _Request]) -> None:
        caller_waits = any(one.waits for one in requests.values())
        for key, (asker, is_new, _) in requests.items():
            if not caller_waits or asker is None or len(asker.awaited) >= AWAITED_MAX:
                self.forget(key)
            elif is_new or self._has(key):
                self._changes.touch_session(asker)
                asker.awaited.add(key)
                self._index(key, asker)
                if self._sessions.watch_silence(asker):
                    self._deadlines.is_earlier = True  # the leader must schedule the timeout

    def _has(self, key: ClaimKey) -> bool:
        return key in self._askers.get(key[0], ())

    def _index(self, key: ClaimKey, asker: Session) -> None:
        if not self._has(key):
            self._count_by_owner[key[1]] += 1
        self._askers.setdefault(key[0], {}).setdefault(key, set()).add(asker)
