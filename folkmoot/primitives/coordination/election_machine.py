"""The election's replicated half: who leads, who waits in which order, what each command does.

Pure: no I/O, no clock, no randomness. Driven by the multiplexer; `election.py` is the other half,
and says what a user may rely on.

At any index of the log at most one candidate leads, and each reign has a token above all before it.
When a leader goes, the first candidate in the queue leads from that same entry on. The queue is
ordered by priority, and then first come, first served; a newcomer never deposes the leader.

    commands   campaign(request, value, priority, timeout_ms) -> [candidate, token or 0]
               withdraw(request)     resign(candidate or nil, orderly) -> count
               proclaim(token, value)
               promote(candidate)    transfer(candidate)    evict(candidate)    (un)subscribe
    queries    leader()   describe()
    events     to a claim's owner: see `base/grant_queue.py`; to subscribers, each about one reign:
               elected LEADER    changed LEADER    vacant [token, cause]
               LEADER: [token, value, since, session, client, candidate]
               to subscribers of the key "candidates": joined CANDIDATE    left candidate
               CANDIDATE: [candidate, value, priority, since, session, client]
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Annotated, TypedDict

from folkmoot.core.state.contract.signature import Between, Milliseconds, Request, Value
from folkmoot.core.state.machine import Context, QueryContext, command, frees, operates, query
from folkmoot.primitives.base.grant_machine import HeldMachine
from folkmoot.primitives.base.grant_queue import INHERITED, Claim, GrantQueue
from folkmoot.primitives.watching.subscription_table import Subscriptions

PRIORITY_MAX = 1 << 31
Priority = Annotated[int, Between(-PRIORITY_MAX, PRIORITY_MAX)]
CANDIDATES_LISTED_MAX = 1000
LISTED_BYTES_MAX = 256 << 10
"""`describe` lists so many candidates, or so many bytes of values, and says how many there are."""
CANDIDATES = "candidates"
"""The key that is watched by those who want to know who waits."""
_CAUSES = {"released": "resigned"}
"""What a leader's giving back is called."""


Reign = tuple[int, bytes, int, int, str, int]
"""Who leads: token, value, since (log time, ms), session, client's name, candidate."""
Waiting = tuple[int, bytes, int, int, int, str]
"""Who waits: candidate, value, priority, since (log time, ms), session, client's name."""


class ElectionState(TypedDict):
    """The answer of an election's `describe`."""

    time: int
    """Log time, in ms."""
    leader: Reign | None
    waiting: int
    candidates: list[Waiting]


class _Candidates(GrantQueue):
    """Tells who watches the candidates that one waits no longer."""

    __slots__ = ("_subscriptions",)

    def __init__(self, subscriptions: Subscriptions) -> None:
        super().__init__()
        self._subscriptions = subscriptions

    def left(self, context: Context, claim: Claim) -> None:
        watching = self._subscriptions.of_key(CANDIDATES)
        if watching:
            context.publish(watching, "left", claim.order)


class ElectionMachine(HeldMachine):
    """The replicated state of one election. A candidate's number is the order of its claim.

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
        """Lead, or wait for it; returns [candidate, token], [candidate, 0] or, not waiting, []."""
        if context.folkmoot_attempt is not None and (
            claim := self._grants.repeat(context, request, timeout_ms)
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
        """End one candidacy of the session, or all, and tell the tasks that wait or lead by it.

        `orderly`: a leader is asked to end its work first. Older clients did not ask for that,
        and their entries must go on doing what they did.
        """
        if candidate is None:
            mine = self._grants.of_session(context.session)
        else:
            claim = self._grants.numbered(candidate)
            mine = [claim] if claim is not None and claim.session == context.session else []
        if mine:
            context.accept()
        holder = self._grants.holder
        # Those who wait go first, so that the session does not succeed itself on its way out.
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
        """Put a waiting candidate at the head of the queue; False where it does not wait."""
        claim = self._waiting(candidate)
        if claim is not None:
            context.accept()
            self._grants.promote(claim)
        return claim is not None

    @command
    @operates
    def transfer(self, context: Context, candidate: int) -> bool:
        """Put a candidate at the head, and ask the leader to end its work and resign.

        The leadership passes with the leader's resignation (or its session), so never before the
        leader's code has ended. Who does not listen can be evicted.
        """
        claim = self._waiting(candidate)
        if claim is None:
            return False
        context.accept()
        self._grants.promote(claim)
        holder = self._grants.holder
        assert holder is not None, f"candidate {candidate} waits and there is no leader"
        self._ask_to_go(context, holder, "transferred")
        return True

    @command
    @frees
    @operates
    def evict(self, context: Context, candidate: int) -> bool:
        """End a candidacy, waiting or leading, at once; False where there is none."""
        claim = self._grants.numbered(candidate)
        if claim is not None:
            context.accept()
            self.eject(context, claim, "evicted")
        return claim is not None

    @query
    def leader(self, context: QueryContext) -> Reign | None:
        """Return who leads, or None."""
        holder = self._grants.holder
        return None if holder is None else _leader(context, holder)

    @query
    def describe(self, context: QueryContext) -> ElectionState:
        """Say who leads, who waits in which order, and since when."""
        holder = self._grants.holder
        return {
            "time": context.time,
            "leader": None if holder is None else _leader(context, holder),
            "waiting": self._grants.queued,
            "candidates": [_candidate(context, claim) for claim in _first(self._grants.queue())],
        }

    def granted(self, context: Context, claims: Sequence[Claim]) -> None:
        """Tell who leads from this entry on."""
        if self._subscriptions:
            self.tell(context, "elected", _leader(context, claims[0]))

    def freed(self, context: Context, claims: Sequence[Claim], cause: str) -> None:
        """Tell that a reign has ended."""
        self.tell(context, "vacant", [claims[0].token, _CAUSES.get(cause, cause)])

    def _ask_to_go(self, context: Context, holder: Claim, cause: str) -> None:
        """Have the leader end its work; the leadership passes when it has."""
        if holder.until == INHERITED:  # nobody works under it yet
            self._end(context, holder)
        else:
            self._grants.revoke(context, holder, cause)

    def _waiting(self, candidate: int) -> Claim | None:
        claim = self._grants.numbered(candidate)
        return None if claim is None or claim.token else claim


def _first(queue: Iterable[Claim]) -> list[Claim]:
    """Return the first of those who wait, as many as are listed: one at least."""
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
