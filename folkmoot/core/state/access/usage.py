"""Running totals of the bytes and watches that count towards an identity's quotas.

Pure: no I/O, no clock, no randomness.

The totals are caches. They are not stored, and always equal a fresh count of the replicated state,
so each server can build an identity's total when it first needs it. A total is a sum of *terms*,
such as the sizes of individual resources. A change only marks the affected term as stale, and the
next quota check measures the stale terms again. Updating the totals at once would make each write
to a shared resource cost time for every identity that writes to it.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial
from typing import TYPE_CHECKING, Generic, Protocol, TypeVar

from folkmoot.core.state.machine import is_built_in

if TYPE_CHECKING:
    from folkmoot.core.state.access.policy import Rights
    from folkmoot.core.state.resources.resource import Resource
    from folkmoot.core.state.sessions.session_state import Session

K = TypeVar("K")
_STORING = frozenset({"write", "publish", "lock"})
"""A creator without one of these rights is not charged for what others store in its resource."""


class _Sessions(Protocol):
    """The part of the session table that watch totals read."""

    def find_holder(self, session_id: int) -> Session | None: ...
    def charged_to(self, identity: str) -> Iterable[Session]: ...
    def count_charged_to(self, identity: str) -> int: ...


class CachedSum(Generic[K]):
    """A cached sum, whose parts are measured again only after they may have changed.

    Each part is called a *term*, and is identified by a key such as a resource.

    - A term is either in `_stale`, or in `_amounts` with its current amount.
    - `_sum` is the sum of `_amounts`.
    """

    def __init__(self, terms: Iterable[K] = ()) -> None:
        self._amounts: dict[K, int] = {}
        self._stale = set(terms)
        self._sum = 0

    def __contains__(self, term: K) -> bool:
        return term in self._stale or term in self._amounts

    def add(self, term: K) -> None:
        """Include `term` in the sum. A new term's amount is measured by the next `total`."""
        if term not in self._amounts:
            self._stale.add(term)

    def discard(self, term: K) -> None:
        """Remove `term` and its amount from the sum, if it is included."""
        self._sum -= self._amounts.pop(term, 0)
        self._stale.discard(term)

    def invalidate(self, term: K) -> None:
        """Discard the cached amount of `term`, if any, so that `total` measures it again."""
        if term in self._amounts:
            self._sum -= self._amounts.pop(term)
            self._stale.add(term)

    def total(self) -> int:
        """Return the current sum. No machine may be in the middle of a command."""
        stale = self._stale
        if stale:
            amounts = {term: self._measure(term) for term in stale}
            stale.clear()
            self._amounts.update(amounts)
            self._sum += sum(amounts.values())
        return self._sum

    def catch_up(self) -> None:
        """Measure the outdated parts of the sum now, so they do not pile up for a later check.

        If only one part is outdated, it is left alone, because it is likely to change again.
        """
        if len(self._stale) > 1:
            self.total()

    def _measure(self, term: K) -> int:
        """Return the amount that `term` contributes to the sum.

        An implementation must also arrange for `invalidate` to be called when that amount changes.
        """
        raise NotImplementedError


class ByteTally(CachedSum["Resource"]):
    """The stored bytes that count for one identity."""

    def __init__(self, identity: str, rights: Rights, charged: Iterable[Resource]) -> None:
        self._identity = identity
        self.rights = rights
        super().__init__(filter(self.counts, charged))

    def counts(self, resource: Resource) -> bool:
        """Return whether the identity is charged for a resource that it created or wrote to."""
        return (
            resource.creator != self._identity
            or not _STORING.isdisjoint(self.rights.on(resource.name))
            or self._identity in resource.writers
        )

    def adopt(self, rights: Rights, charged: Iterable[Resource]) -> None:
        """Update the set of charged resources after the identity's rights have changed."""
        before, self.rights = self.rights, rights
        if rights.rules != before.rules:
            for resource in charged:
                (self.add if self.counts(resource) else self.discard)(resource)

    def total_with(self, resource: Resource | None) -> int:
        """Return the identity's stored bytes, counting `resource` even if it is not charged yet."""
        if resource in self._stale and len(self._stale) == 1:
            # Do not cache the resource's size, because the write being checked will change it.
            return self._sum + stored_bytes(resource)
        total = self.total()
        if resource is None or resource in self._amounts:
            return total
        return total + stored_bytes(resource)

    def _measure(self, term: Resource) -> int:
        term.invalidate_on_change(self, term)
        return stored_bytes(term)


class WatchTally(CachedSum[tuple[int, "Resource"]]):
    """Counts one identity's watches, summed over its (session ID, open resource) pairs."""

    def __init__(self, tallies: WatchTallies, sessions: Iterable[Session]) -> None:
        super().__init__((one.id, where) for one in sessions for where in one.opened.values())
        self._tallies = tallies
        self._failing: set[tuple[int, Resource]] = set()

    def count_terms(self) -> int:
        """Return the number of (session, open resource) pairs in the sum.

        A pair is left out if the resource's machine raised when asked for the session's watches.
        """
        self.total()
        return len(self._amounts) - len(self._failing)

    def discard(self, term: tuple[int, Resource]) -> None:
        """Remove `term` and its amount from the sum, if it is included."""
        super().discard(term)
        self._failing.discard(term)

    def _measure(self, term: tuple[int, Resource]) -> int:
        session_id, resource = term
        if is_built_in(type(resource.machine)):
            resource.machine.folkmoot_report_watches(partial(self._tallies.changed, resource.id))
        else:  # any command of a custom machine may change the count of any session
            resource.invalidate_on_change(self, term)
        self._failing.discard(term)
        try:
            return watches_of(resource, session_id)
        except Exception:  # noqa: BLE001 - a user's machine must not stop the server here
            self._failing.add(term)
            return 0


class WatchTallies:
    """The watch totals of identities, each built on first use. Leases do not count.

    - Each total has a term for every resource that a live or leaving session of its identity has
      open.
    """

    def __init__(self, sessions: _Sessions) -> None:
        self._sessions = sessions
        self._by_identity: dict[str, WatchTally] = {}

    def of(self, identity: str) -> WatchTally:
        """Return the running total of an identity's watches, building it on first use."""
        tally = self._by_identity.get(identity)
        if tally is None:
            tally = WatchTally(self, self._sessions.charged_to(identity))
            if self._sessions.count_charged_to(identity):
                self._by_identity[identity] = tally
        return tally

    def opened(self, session: Session, resource: Resource) -> None:
        """Note that a session has opened a resource."""
        if session.identity in self._by_identity and not session.is_lease:
            self._by_identity[session.identity].add((session.id, resource))

    def closed(self, session: Session, resource: Resource) -> None:
        """Note that a session no longer has a resource open."""
        if session.identity in self._by_identity:
            self._by_identity[session.identity].discard((session.id, resource))

    def changed(self, resource_id: int, session_id: int) -> None:
        """Note that a session's number of watches in a resource has changed."""
        session = self._sessions.find_holder(session_id)
        if session and session.identity in self._by_identity and resource_id in session.opened:
            term = session_id, session.opened[resource_id]
            self._by_identity[session.identity].invalidate(term)

    def forget(self, identity: str) -> None:
        """Drop the tally of an identity whose last session is gone."""
        self._by_identity.pop(identity, None)


def watches_of(resource: Resource, session_id: int) -> int:
    """Count a session's subscription filters in a resource, plus its waits if that is a counter.

    Exceptions from the resource's machine propagate.
    """
    machine = resource.hooks
    waits = machine.owned_by(session_id)["waits"] if resource.type_name == "counter" else 0
    return int(machine.watches_of(session_id) + waits)


def stored_bytes(resource: Resource) -> int:
    """Return the stored size that a resource's machine reports, or 0 if the machine raises."""
    machine = resource.machine
    try:
        return int((resource.hooks if machine.folkmoot_shadowed else machine).stored_bytes)
    except Exception:  # noqa: BLE001 - a user's machine must not stop the server here
        return 0
