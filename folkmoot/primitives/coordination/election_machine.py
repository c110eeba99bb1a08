"""The election's state machine: a `HeldMachine` whose single grant is the leadership.

Pure: no I/O, no clock, no randomness. `election.py` is the client side, and states the guarantees.

    state      the leader and the queue of candidates, each with a number, priority and value;
               the last fencing token
    commands   campaign(request, value, priority, timeout_ms) -> [candidate, token or 0], or []
               withdraw(request)     resign(candidate or nil, orderly) -> count
               proclaim(token, value) -> revision
               promote(candidate)    transfer(candidate)    evict(candidate)
               inherited: release, (un)subscribe and others (`base/grant_machine.py`)
    queries    leader()   describe()
    events     to a candidate's owner: see `base/grant_queue.py`
               to watchers: elected `Reign`    changed `Reign`    vacant [token, cause]
               to watchers of the key "candidates": joined `Waiting`    left candidate
                                                    promoted candidate

`candidate` is a candidate's number. `Reign` and `Waiting` are the tuples defined below.

Invariants:

* At most one candidate leads, and each leadership term has a higher token than the last.
* The log entry that ends a term also elects the first waiting candidate, except in a hand-over.
* The queue has promoted candidates first, and is otherwise ordered by priority and then by arrival.
* A new candidate never displaces the leader.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Annotated, TypedDict

from folkmoot.core.state.contract.signature import Between, Milliseconds, Request, Value
from folkmoot.core.state.machine import Context, QueryContext, command, frees, operates, query
from folkmoot.primitives.base.grant_machine import ADJUSTMENTS_LEVEL, HeldMachine
from folkmoot.primitives.base.grant_queue import INHERITED, Claim, GrantQueue
from folkmoot.primitives.watching.subscription_table import Subscriptions

PRIORITY_MAX = 1 << 31
Priority = Annotated[int, Between(-PRIORITY_MAX, PRIORITY_MAX)]
CANDIDATES_LISTED_MAX = 1000
LISTED_BYTES_MAX = 256 << 10
"""The limit on the total size of the waiting candidates' values that `describe` lists."""
CANDIDATES = "candidates"
"""The subscription key for events about the queue of candidates."""
_CAUSES = {"released": "resigned"}
"""Translates the base class's causes for `vacant` events: a release is called a resignation."""


Reign = tuple[int, bytes, int, int, str, int]
"""A leader: token, value, start of term (log time, ms), session, client name, candidate number."""
Waiting = tuple[int, bytes, int, int, int, str]
"""A waiting candidate: number, value, priority, arrival (log time, ms), session, client name."""


class ElectionState(TypedDict):
    """The result of an election's `describe` query."""

    time: int
    """Log time, in ms."""
    leader: Reign | None
    waiting: int
    candidates: list[Waiting]


class _Candidates(GrantQueue):
    """A grant queue that sends watchers a `left` event whenever a candidate stops waiting."""

    __slots__ = ("_subscriptions",)

    def __init__(self, subscriptions: Subscriptions) -> None:
        super().__init__()
        self._subscriptions = subscriptions

    def left(self, context: Context, claim: Claim) -> None:
        watching = self._subscriptions.of_key(CANDIDATES)
        if watching:
            context.publish(watching, "left", claim.order)


class ElectionMachine(HeldMachine):
    """The replicated state of one election. A candidate's number is its `Claim.order`.

    - Candidates wait only while there is a leader.
    """

    type_name = "election"
    can_be_tried = True
    keys_watched = frozenset({CANDIDATES})

    def queue(self, size: int) -> GrantQueue:
        """Make the queue of candidates."""
        return _Candidates(self._subscriptions)

    @command
    def campaign(
        self,
        context: Context,
        request: Request,
        value: Value,
        priority: Priority,
        timeout_ms: Milliseconds | None,
    ) -> list[int]:
        """Add a candidate, and elect it if there is no leader.

        Return [candidate number, token] if it leads, [candidate number, 0] if it waits, or [] if it
        was not queued, as with a `timeout_ms` of 0. A lease's repeated request continues its
        existing candidate, and a request from a session that was handed the leadership receives
        that leadership.
        """
        if context.folkmoot_attempt is not None and (
            claim := self._repeat_claim(context, request, timeout_ms)
        ):
            if claim.token and claim.value != value:
                self.proclaim(context, claim.token, value)
            return [claim.order, claim.token]
        if self._grants.inherited:
            claim = self._grants.adopt(context, request, 1, value, 0)
            if claim is not None:
                self.tell(context, "changed", _leader(context, claim))
                return [claim.order, claim.token]
        claim = self._grants.claim(context, request, timeout_ms, priority=priority, value=value)
        if claim is None:
            return []
        if claim.token:
            self.granted(context, [claim])
        elif watching := self._subscriptions.of_key(CANDIDATES):
            context.publish(watching, "joined", _candidate(context, claim))
        return [claim.order, claim.token]

    @command
    @frees
    def resign(self, context: Context, candidate: int | None = None, orderly: bool = False) -> int:
        """Withdraw one of the session's candidates, or all if None, and return how many.

        With `orderly`, a leader is asked to stop and release instead of being removed at once.
        Older clients omit the argument, and their log entries must replay with the same effect.
        """
        if candidate is None:
            mine = self._grants.of_session(context.session)
        else:
            claim = self._grants.numbered(candidate)
            mine = [claim] if claim is not None and claim.session == context.session else []
        if mine:
            context.accept()
        holder = self._grants.holder
        # Remove the waiting candidates first, so that none of them succeeds the resigning leader.
        self._grants.eject_all(context, [one for one in mine if one is not holder], "resigned")
        if holder in mine and orderly:
            self._ask_to_go(context, holder, "resigned")
        elif holder in mine:
            self.eject(context, holder, "resigned")
        return len(mine)

    @command
    def proclaim(self, context: Context, token: int, value: Value) -> int:
        """Change the leader's value. Returns the revision."""
        holder = self._held(context, token)
        context.accept()
        holder.value = value
        self.tell(context, "changed", _leader(context, holder))
        return context.index

    @command
    @operates
    def promote(self, context: Context, candidate: int) -> bool:
        """Move a candidate to the head of the queue. Return False if it is not waiting."""
        claim = self._waiting(candidate)
        if claim is not None:
            context.accept()
            self._promote(context, claim)
        return claim is not None

    @command
    @operates
    def transfer(self, context: Context, candidate: int) -> bool:
        """Promote a waiting candidate, and ask the leader to resign.

        Return False if the candidate is not waiting. Otherwise it is elected when the leader has
        stopped its work and released, or its session has ended. An unresponsive leader can be
        evicted.
        """
        claim = self._waiting(candidate)
        if claim is None:
            return False
        context.accept()
        self._promote(context, claim)
        holder = self._grants.holder
        assert holder is not None, f"candidate {candidate} waits and there is no leader"
        self._ask_to_go(context, holder, "transferred")
        return True

    @command
    @frees
    @operates
    def evict(self, context: Context, candidate: int) -> bool:
        """Remove a waiting or leading candidate immediately. Return whether it existed."""
        claim = self._grants.numbered(candidate)
        if claim is not None:
            context.accept()
            self.eject(context, claim, "evicted")
        return claim is not None

    @query
    def leader(self, context: QueryContext) -> Reign | None:
        """Return the current leader, or None."""
        holder = self._grants.holder
        return None if holder is None else _leader(context, holder)

    @query
    def describe(self, context: QueryContext) -> ElectionState:
        """Return the leader, the number of waiting candidates, and the first of them in order."""
        holder = self._grants.holder
        return {
            "time": context.time,
            "leader": None if holder is None else _leader(context, holder),
            "waiting": self._grants.queued,
            "candidates": [_candidate(context, claim) for claim in _first(self._grants.queue())],
        }

    def granted(self, context: Context, claims: Sequence[Claim]) -> None:
        """Notify watchers of the new leader."""
        if self._subscriptions:
            self.tell(context, "elected", _leader(context, claims[0]))

    def freed(self, context: Context, claims: Sequence[Claim], cause: str) -> None:
        """Notify watchers that a leadership term has ended."""
        self.tell(context, "vacant", [claims[0].token, _CAUSES.get(cause, cause)])

    def _ask_to_go(self, context: Context, holder: Claim, cause: str) -> None:
        """Ask the leader to stop its work and release the leadership.

        If the leadership was handed over to a session that has not requested it, end it at once.
        """
        if holder.until == INHERITED:  # handed over but never requested: no work to stop
            self._end(context, holder)
        else:
            self._grants.revoke(context, holder, cause)

    def _promote(self, context: Context, claim: Claim) -> None:
        self._grants.promote(claim)
        watching = self._subscriptions.of_key(CANDIDATES)
        if watching and context.folkmoot_level >= ADJUSTMENTS_LEVEL:
            context.publish(watching, "promoted", claim.order)

    def _waiting(self, candidate: int) -> Claim | None:
        claim = self._grants.numbered(candidate)
        return None if claim is None or claim.token else claim


def _first(queue: Iterable[Claim]) -> list[Claim]:
    """Return the first candidates, within the limits of `describe`. The very first always fits."""
    found: list[Claim] = []
    size_bytes = 0
    for claim in queue:
        size_bytes += len(claim.value)
        if found and (len(found) >= CANDIDATES_LISTED_MAX or size_bytes > LISTED_BYTES_MAX):
            break
        found.append(claim)
    return found


def _leader(context: QueryContext, claim: Claim) -> Reign:
    name = context.client_name(claim.session)
    return claim.token, claim.value, claim.since, claim.session, name, claim.order


def _candidate(context: QueryContext, claim: Claim) -> Waiting:
    name = context.client_name(claim.session)
    return claim.order, claim.value, claim.priority, claim.since, claim.session, name
