"""A queue of claims to something of which the first hold a part, while the others wait in order.

Pure: no I/O, no clock, no randomness. It lives inside a machine and is the ONLY place that grants:
`holders` alone says who holds, and no client infers it from other data.

A PART is a number, and the `size` bounds the sum of those that are held. A lock has the size 1, as
each claim to it has. Of a semaphore, a claim wants some permits; of a lock for readers and writers,
1 to read and all to write. Nobody passes the first who waits, however little he wants.

A CLAIM is made by one command and known by (session, request), where the request is a number that
the client chose, so that it can withdraw before it has heard of anything. It waits in the queue, by
rank, or it holds the grant and has a token. Its owner hears, in the log's order and never dropped:

    grant      [request, token, note]    the claim has waited and now holds the grant
    timed_out  [request]                 the claim has waited as long as it wanted to, and is gone
    ended      [request, token, cause]   an operator ended the claim (token 0: it was waiting)
    revoked    [request, token, cause]   the holder is asked to give it up; it still holds

A fourth field in `grant` asks for a confirmation (`core/state/sessions/provisional.py`).

A claim that is granted by its own entry hears so in that entry's answer and not as an event.

A lease may REPEAT a request, from any process, and then continues the same claim. Several calls
may thus share one claim, so they also hear when one of them ends it: `ended` with the cause
"released" for a grant, and `timed_out` for a wait.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import islice
from operator import attrgetter
from typing import Any

import attrs

from folkmoot.core import lazy_attrs
from folkmoot.core.errors import BadCommand, ConditionFailed, LimitExceeded
from folkmoot.core.protocol.choice import NUMBER_BITS, NUMBER_MAX
from folkmoot.core.state.machine import Context
from folkmoot.core.state.sessions.provisional import ProvisionalClaims
from folkmoot.core.util.sorted_keys import SortedKeys

WAITING_BYTES_MAX = 4_000_000
"""What all may take that wait for the grants of one resource; a further one is refused with
LimitExceeded. They are a part of one record, which a compaction makes in one piece.
"""
INHERITED = -1
"""In place of a time: the grant was handed over, and no task has asked for it yet."""
_FIRST_REQUEST = 1 << (NUMBER_BITS - 1)
"""Numbers of requests from here on are of such grants: clients do not come that far."""
WALKED_MAX = 1000
"""Claims at the head of the queue that are looked at to see who waits for whom."""
HOLDERS_MAX = 10_000
"""While so many hold, no other claim is taken."""
CLAIM_BYTES = 400
"""What a claim takes beside its value: 10,000 may wait without one."""


class Tokens:
    """Draws fencing tokens: the entry's index, or the last one + 1, so that they only rise.

    - `held` has those under which a grant is held, so that a fence costs one look-up.
    """

    __slots__ = ("held", "last")

    def __init__(self) -> None:
        self.last = 0
        self.held: dict[int, Claim] = {}

    def draw(self, index: int) -> int:
        """Issue the next token: the entry index, or the last token plus one if that is higher."""
        self.last = max(index, self.last + 1)
        return self.last


@lazy_attrs.define(eq=False, weakref_slot=False)
class Claim:
    """One that waits for the grant or holds it."""

    order: int
    """Names the claim and ranks equals: the index of its entry, or the last order + 1."""
    session: int
    request: int
    since: int
    """Log time (ms) since which it waits, or, once it holds, since which it holds."""
    until: int | None = None
    """Log time (ms) until which it waits; None: for ever. If it holds: when it was asked to go, or
    INHERITED.
    """
    priority: int = 0
    token: int = 0
    """The fencing token; 0 while it waits."""
    value: bytes = b""
    part: int = 1
    """How much of the whole it wants, or holds."""
    ttl_ms: int = 0
    """So long it may hold; then it is asked to go. 0: for ever."""
    attempt: int = 0
    """For a lease: the only call that has requested it, or 0 once another has repeated it."""

    @property
    def size_bytes(self) -> int:
        """The size that counts against the limit on waiting claims."""
        return CLAIM_BYTES + len(self.value)


_released_fields = attrgetter(*(field.name for field in attrs.fields(Claim)[:-1]))


def _fields(claim: Claim) -> tuple[object, ...]:
    """Return a claim's record. Without an attempt, members of earlier releases can read it."""
    fields: tuple[object, ...] = _released_fields(claim)
    return (*fields, claim.attempt) if claim.attempt else fields


@lazy_attrs.define
class Waiting:
    """The size of all claims that wait for the grants of one resource."""

    size_bytes: int = 0


class GrantQueue:
    """Who holds, who waits, and the numbers that only rise.

    Several queues of one resource share their `tokens` and `waiting`.

    - `held` is the sum of the parts that are held. It passes `size` only where that was lowered.
    - Only claims that hold have a token, and they are not in the queue.
    - `_ranks` are those of the claims that wait; no two claims share (session, request).
    - Orders and tokens strictly increase. A token is the granting entry's index, or, where one
      entry grants twice, the last token + 1.
    - Each claim's session lives, or `drop_session` is called for it in one of the next batches.
    """

    __slots__ = (
        *("_claims", "_promoted", "_queue", "_ranks", "held", "holders", "inherited", "last_order"),
        *("size", "tokens", "waiting"),
    )

    def __init__(
        self, tokens: Tokens | None = None, waiting: Waiting | None = None, size: int = 1
    ) -> None:
        self.tokens = tokens if tokens is not None else Tokens()
        self.waiting = waiting if waiting is not None else Waiting()
        self.size = size
        self.held = 0
        self.holders: dict[int, Claim] = self.tokens.held if tokens is None else {}
        """By token, in the order in which they were granted."""
        self.inherited: dict[int, dict[int, dict[int, Claim]]] | None = None
        """Those of them that were handed over, and that no task has asked for yet: by session, by
        part, and by token.
        """
        self._ranks: SortedKeys[tuple[int, int, int]] = SortedKeys()
        self.last_order = 0
        self._claims: dict[int, dict[int, Claim]] = {}  # session -> request -> claim
        self._queue: dict[int, Claim] = {}
        """By order, those who wait."""
        self._promoted: dict[int, int] | None = None
        """By order, those that an operator has put at the head: the higher, the later he did."""

    def __iter__(self) -> Iterator[Claim]:
        """Go through those who hold, and then those who wait, in order."""
        yield from self.holders.values()
        yield from self.queue()

    def queue(self) -> Iterator[Claim]:
        """Go through those who wait, in order; nothing may change meanwhile."""
        first = self._ranks.first()
        if first is not None:
            for rank in self._ranks.walk(first):
                yield self._queue[rank[-1]]

    @property
    def holder(self) -> Claim | None:
        """Who holds; of several, who has held for longest."""
        for claim in self.holders.values():
            return claim
        return None

    @property
    def queued(self) -> int:
        """How many wait."""
        return len(self._queue)

    def find(self, session: int, request: int) -> Claim | None:
        """Return the claim of a session's request, if it exists."""
        return self._claims.get(session, {}).get(request)

    def of_session(self, session: int) -> list[Claim]:
        """All claims of a session, in the order in which they were made."""
        return sorted(self._claims.get(session, {}).values(), key=lambda claim: claim.order)

    def has_claims(self, session: int) -> bool:
        """Say whether a session holds or waits."""
        return session in self._claims

    def is_before(self, claim: tuple[int, int], waiting: Sequence[tuple[int, int]]) -> bool:
        """Say whether a claim (session, request) holds, or waits before one of those that wait."""
        found = self.find(*claim)
        behind = (other for key in waiting if (other := self.find(*key)) and not other.token)
        if found is None or found.token:
            return found is not None and any(True for _ in behind)
        rank = self._rank(found)
        return any(self._rank(other) > rank for other in behind)

    def held_up(
        self, waiting: Sequence[tuple[int, int]], others: Sequence[tuple[int, int]]
    ) -> list[tuple[int, int]]:
        """Return which of the claims (session, request) that wait are not granted while others
        stay, though all the rest go sooner or later.
        """
        staying = [claim for key in others if (claim := self.find(*key)) is not None]
        taken = sum(claim.part for claim in staying if claim.token)
        remaining = {claim.order for claim in staying if not claim.token}
        wanted = {
            claim.order: key
            for key in waiting
            if (claim := self.find(*key)) is not None and not claim.token
        }
        if not (taken or remaining):
            return []
        for claim in islice(self.queue(), WALKED_MAX):
            may_go = claim.until is not None or claim.request >> NUMBER_BITS
            stays = claim.order in remaining or claim.order in wanted or not may_go
            if taken and stays and taken + claim.part > max(self.size, claim.part):
                return list(wanted.values())  # who is behind it gets nothing either
            wanted.pop(claim.order, None)
            if not wanted:
                break
            if claim.order in remaining:
                taken += claim.part
        return []

    def numbered(self, order: int) -> Claim | None:
        """Find a claim by its order."""
        holding = (claim for claim in self.holders.values() if claim.order == order)
        return self._queue.get(order) or next(holding, None)

    def claim(
        self,
        context: Context,
        request: int,
        timeout_ms: int | None,
        *,
        part: int = 1,
        priority: int = 0,
        value: bytes = b"",
        ttl_ms: int = 0,
    ) -> Claim | None:
        """Make a claim of the calling session: it holds (has a token) or waits.

        None where it would not wait. Raises CommandError, and then nothing has changed.
        """
        session = context.session
        if self.find(session, request) is not None:
            raise BadCommand(f"session {session} has made request {request} already")
        if request >> NUMBER_BITS and not context.lives(session, request):
            return None  # another of several was granted before
        is_free = self.held + part <= self.size and not self.queued
        if not is_free and timeout_ms == 0:
            return None
        if self.holders or not is_free:
            self._check_room()
        context.accept()
        self.last_order = max(context.index, self.last_order + 1)
        claim = Claim(
            *(self.last_order, session, request, context.time, None, priority, 0),
            *(value, part, ttl_ms, context.folkmoot_attempt or 0),
        )
        self._enter(claim)
        if is_free:
            self._grant(context, claim)
        else:
            self._enter_queue(claim)
            if timeout_ms is not None:
                claim.until = context.time + timeout_ms
                context.set_deadline(_deadline_key(claim), claim.until)
        if request > NUMBER_MAX:  # saves a call for an ordinary lock, as in `remove`
            note_request(context, request, is_new=True, waits=not is_free)
        return claim

    def repeat(
        self, context: Context, request: int, timeout_ms: int | None, part: int = 1
    ) -> Claim | None:
        """Continue the calling lease's claim with this request number, if there is one.

        A waiter keeps its place and gets the new timeout.
        """
        claim = self.find(context.session, request)
        if claim is None:
            return None
        if claim.part != part:
            raise ConditionFailed(
                f"lease {claim.session} already holds or awaits a different amount with this "
                "request: release that first, or use another request_key"
            )
        context.accept()
        if claim.attempt != context.folkmoot_attempt:
            claim.attempt = 0
        if claim.token:
            self.remind(context, claim)
        elif timeout_ms is None:
            claim.until = None
            context.clear_deadline(_deadline_key(claim))
        else:
            claim.until = context.time + timeout_ms
            context.set_deadline(_deadline_key(claim), claim.until)
        note_request(context, request, is_new=False, waits=not claim.token)
        return claim

    def remind(self, context: Context, claim: Claim) -> None:
        """Repeat the request to release a lease's grant, which no client may have received."""
        if claim.until is not None:
            fields = [claim.request, claim.token, "asked to release"]
            context.publish(claim.session, "revoked", fields, keep=True)

    def grant_next(self, context: Context, note: object = None) -> Claim | None:
        """Grant to the first in the queue, if its part is free, and tell its owner."""
        claim = self._next(context) if self.held < self.size else None
        if claim is None or self.held + claim.part > self.size:
            return None
        self._leave_queue(context, claim)
        self._grant(context, claim)
        tell_of_grant(context, claim.session, claim.request, claim.token, note)
        return claim

    def _next(self, context: Context) -> Claim | None:
        """Return the first in the queue that its session wants.

        The others go on the way, though `drop_session` or `withdraw` is still to come: so no claim
        waits for what is free.
        """
        while (first := self._ranks.first()) is not None:
            claim = self._queue[first[-1]]
            if context.lives(claim.session, claim.request):
                return claim
            self.remove(context, claim)
            context.worked(1)
        return None

    def release(self, context: Context, claim: Claim) -> None:
        """End a claim, waiting or holding, as its owner wants. Grants nothing."""
        self.remove(context, claim)
        if claim.token:
            context.note("released", claim.session, claim.token)
        if context.folkmoot_attempt is not None:
            tell_lease_of_release(context, claim.session, claim.request, claim.token)

    def hand_over(self, context: Context, claim: Claim, heir: int, until: int) -> None:
        """Give what is held to another session, under a new token, until a task there asks for it,
        or its time is over.
        """
        self.remove(context, claim)
        context.note("handed over", claim.session, claim.token)
        claim.session, claim.token = heir, self.tokens.draw(context.index)
        claim.request = _FIRST_REQUEST | claim.token % _FIRST_REQUEST
        while self.find(heir, claim.request) is not None:  # only a client that is not ours
            claim.request = _FIRST_REQUEST | (claim.request + 1) % _FIRST_REQUEST
            context.worked(1)
        claim.since, claim.until, claim.ttl_ms = context.time, INHERITED, 0
        self._enter(claim)
        self._hold(claim)
        context.set_deadline(_heir_key(claim), until)
        context.note("took over", heir, claim.token)

    def adopt(
        self, context: Context, request: int, part: int, value: bytes, ttl_ms: int
    ) -> Claim | None:
        """Let a task of the calling session have what was handed over to that, if there is such."""
        mine = self._inherited_parts(context.session).get(part)
        is_new = self.find(context.session, request) is None
        if not mine or not is_new or not context.lives(context.session, request):
            return None
        claim = next(iter(mine.values()))
        context.accept()
        self.remove(context, claim)
        claim.request, claim.value = request, value
        claim.until, claim.ttl_ms = None, ttl_ms
        self._enter(claim)
        self._hold(claim)
        if ttl_ms:
            context.set_deadline(_holding_key(claim), context.time + ttl_ms)
        context.fulfilled(claim.session, request)
        note_request(context, request, is_new=True, waits=False)
        return claim

    def inherited_by(self, session: int) -> list[Claim]:
        """Return what was handed over to a session, and no task of it has asked for yet."""
        # By token: the order of the keys of `inherited` is another one after a restore.
        claims = (one for mine in self._inherited_parts(session).values() for one in mine.values())
        return sorted(claims, key=attrgetter("token"))

    def has_inherited(self, session: int) -> bool:
        """Say whether there is any such."""
        return bool(self._inherited_parts(session))

    def _inherited_parts(self, session: int) -> dict[int, dict[int, Claim]]:
        return self.inherited.get(session, {}) if self.inherited else {}

    def offer(self, context: Context, session: int) -> None:
        """Keep all that a session holds for its heir: also what it has never asked for."""
        claims = self._claims.get(session, {}).values()
        inherited = self.inherited_by(session)
        context.worked(len(inherited) + len(claims) // 50)  # the others are only glanced at
        for claim in inherited:
            context.clear_deadline(_heir_key(claim))
        if any(claim.token for claim in claims):
            context.note("offered", session)

    def give_inherited(self, context: Context, session: int) -> list[Claim]:
        """Give what was handed over to a session to its tasks that wait already; return those."""
        given = []
        claims = self.of_session(session) if self.has_inherited(session) else []
        context.worked(len(claims) // 2)
        for claim in claims:
            mine = self._inherited_parts(session).get(claim.part)
            if mine and not claim.token and context.lives(session, claim.request):
                inherited = next(iter(mine.values()))
                self.remove(context, inherited)
                self._leave_queue(context, claim)
                self._grant(context, claim, inherited.token)
                tell_of_grant(context, session, claim.request, claim.token, None)
                given.append(claim)
        return given

    def remove(self, context: Context, claim: Claim) -> None:
        """End a claim, waiting or holding. Grants nothing: `grant_next` comes next."""
        if claim.token:
            if claim.until == INHERITED and self.inherited is not None:
                parts = self.inherited[claim.session]
                del parts[claim.part][claim.token]
                if not parts[claim.part]:
                    del parts[claim.part]
                if not parts:
                    del self.inherited[claim.session]
                context.clear_deadline(_heir_key(claim))
            if claim.ttl_ms and claim.until is None:
                context.clear_deadline(_holding_key(claim))
            del self.holders[claim.token]
            self.held -= claim.part
            self.tokens.held.pop(claim.token, None)
        else:
            self._leave_queue(context, claim)
        mine = self._claims[claim.session]
        del mine[claim.request]
        if not mine:
            del self._claims[claim.session]
        if claim.request > NUMBER_MAX:
            note_end(context, claim.session, claim.request)

    def eject(self, context: Context, claim: Claim, cause: str) -> None:
        """Remove a claim against its owner's will, and tell the owner."""
        self.eject_all(context, [claim], cause)

    def eject_all(self, context: Context, claims: Sequence[Claim], cause: str) -> None:
        """Remove several claims against their owners' will, and tell the owners."""
        for claim in claims:
            self.remove(context, claim)
            tell_of_ejection(context, claim.session, claim.request, claim.token, cause)

    def revoke(self, context: Context, claim: Claim, cause: str) -> None:
        """Ask who holds to end its work and give back what it holds. Once is enough."""
        if claim.until is None:
            if claim.ttl_ms:
                context.clear_deadline(_holding_key(claim))
            claim.until = context.time
            fields = [claim.request, claim.token, cause]
            context.publish(claim.session, "revoked", fields, keep=True)
            context.note("asked", claim.session, claim.token, why=cause)

    def extend(self, context: Context, claim: Claim, ttl_ms: int) -> None:
        """Let who holds, and was not asked to go, do so for so long from now on."""
        claim.ttl_ms = ttl_ms
        context.set_deadline(_holding_key(claim), context.time + ttl_ms)

    def add_ttl(self, context: Context, claim: Claim, ttl_ms: int) -> None:
        """Add to a holder's remaining time. A claim without a TTL stays unlimited."""
        context.postpone_deadline(_holding_key(claim), ttl_ms)

    def reduce(self, claim: Claim, part: int) -> None:
        """Let who holds keep only this part, which is a smaller one."""
        self.held -= claim.part - part
        claim.part = part

    def left(self, context: Context, claim: Claim) -> None:
        """Called for each claim that waits no longer: for subclasses."""

    def promote(self, claim: Claim) -> None:
        """Put a waiting claim at the head: before all others, and before all that come later."""
        self._ranks.remove(self._rank(claim))
        first = self._ranks.first()
        self._promoted = self._promoted or {}
        self._promoted[claim.order] = 1 if first is None else 1 - first[0]
        self._ranks.add(self._rank(claim))

    def drop_session(self, context: Context, session: int) -> list[Claim]:
        """End all claims of a session that has ended; return those that held."""
        claims = self.of_session(session)
        for claim in claims:
            self.remove(context, claim)
        context.worked(len(claims))
        lost = [claim for claim in claims if claim.token]
        what = "released" if context.folkmoot_was_released(session) else "lost"
        for claim in lost:
            context.note(what, session, claim.token)
        return lost

    def on_deadline(self, context: Context, key: str) -> None:
        """End the waiting claim whose deadline this is, and say so; or ask a holder to go."""
        if key.startswith(_HOLDING):
            claim = self.holders[int(key.removeprefix(_HOLDING))]
            self.revoke(context, claim, "ttl")
            return
        session, request = map(int, key.removeprefix(_DEADLINE).split("."))
        claim = self._claims[session][request]
        assert not claim.token, f"claim {claim.order} holds and has a deadline"
        self.remove(context, claim)
        context.publish(session, "timed_out", [request], keep=True)
        context.note("gave up", session, waited_ms=context.time - claim.since)

    def snapshot(self) -> list[Any]:
        """Return the queue as plain data."""
        promoted = sorted((self._promoted or {}).items())
        return [self.size, self.last_order, self.tokens.last, list(map(_fields, self)), promoted]

    def restore(self, data: list[Any]) -> None:
        """Load the result of `snapshot`, from this release or an earlier one."""
        if len(data) == 3:
            data = _from_first_release(*data)
        self.size, self.last_order, self.tokens.last, claims, promoted = data
        self._promoted = dict(promoted) or None
        for fields in claims:
            claim = Claim(*fields)
            self._enter(claim)
            if claim.token:
                self._hold(claim)
            else:
                self._enter_queue(claim)

    def _enter(self, claim: Claim) -> None:
        self._claims.setdefault(claim.session, {})[claim.request] = claim

    def _rank(self, claim: Claim) -> tuple[int, int, int]:
        """Return its place among those who wait, the least first; it ends with the order."""
        promoted = self._promoted.get(claim.order, 0) if self._promoted else 0
        return -promoted, -claim.priority, claim.order

    def _enter_queue(self, claim: Claim) -> None:
        self._queue[claim.order] = claim
        self._ranks.add(self._rank(claim))
        self.waiting.size_bytes += claim.size_bytes

    def _grant(self, context: Context, claim: Claim, token: int = 0) -> None:
        is_free = token or self.held + claim.part <= self.size
        assert is_free, f"claim {claim.order} is granted what is held"
        claim.token = token or self.tokens.draw(context.index)
        if claim.request >> NUMBER_BITS:
            context.fulfilled(claim.session, claim.request)
        context.note("granted", claim.session, claim.token, context.time - claim.since)
        claim.since, claim.until = context.time, None
        self._hold(claim)
        if claim.ttl_ms:
            context.set_deadline(_holding_key(claim), context.time + claim.ttl_ms)

    def _hold(self, claim: Claim) -> None:
        self.holders[claim.token] = claim
        self.held += claim.part
        self.tokens.held[claim.token] = claim
        if claim.until == INHERITED:
            self.inherited = self.inherited or {}
            parts = self.inherited.setdefault(claim.session, {})
            parts.setdefault(claim.part, {})[claim.token] = claim

    def _check_room(self) -> None:
        """Raise LimitExceeded unless one more may wait, or hold beside others."""
        if len(self.holders) >= HOLDERS_MAX:
            raise LimitExceeded(f"{HOLDERS_MAX} claims hold already: try again later")
        size_bytes = self.waiting.size_bytes
        if size_bytes >= WAITING_BYTES_MAX:
            raise LimitExceeded(
                f"{self.queued} claims wait already; what waits here takes {size_bytes} bytes, "
                f"values included, and {WAITING_BYTES_MAX} are allowed: try again later"
            )

    def _leave_queue(self, context: Context, claim: Claim) -> None:
        """Note that a claim does not wait any more."""
        del self._queue[claim.order]
        self.left(context, claim)
        self._ranks.remove(self._rank(claim))
        if self._promoted:
            self._promoted.pop(claim.order, None)
        self.waiting.size_bytes -= claim.size_bytes
        if claim.until is not None:
            context.clear_deadline(_deadline_key(claim))


HEIR = "heir:"
_DEADLINE = "wait:"
_HOLDING = "hold:"


def _provisional(context: Context) -> ProvisionalClaims | None:
    """Return the table of provisional claims. The contexts of trials and unit tests have none."""
    return getattr(context, "folkmoot_provisional", None)


def note_request(context: Context, request: int, *, is_new: bool, waits: bool) -> None:
    """Report a claim that the current command has made or repeated."""
    if request > NUMBER_MAX and (claims := _provisional(context)):
        claims.requested(request, is_new=is_new, waits=waits)


def note_end(context: Context, owner: int, request: int) -> None:
    """Report that a claim no longer exists."""
    if request > NUMBER_MAX and (claims := _provisional(context)):
        claims.ended(owner, request)


def tell_of_grant(context: Context, owner: int, request: int, token: int, note: object) -> None:
    """Tell a waiter of its grant, and whether it must confirm it."""
    fields = [request, token, note]
    if (
        request > NUMBER_MAX
        and (claims := _provisional(context))
        and claims.granted(owner, request)
    ):
        fields.append(True)
    context.publish(owner, "grant", fields, keep=True)


def tell_of_ejection(context: Context, owner: int, request: int, token: int, cause: str) -> None:
    """Tell an owner that its claim was removed against its will."""
    context.publish(owner, "ended", [request, token, cause], keep=True)
    context.note("taken", owner, token, why=cause)


def tell_lease_of_release(context: Context, lease: int, request: int, token: int) -> None:
    """Tell other calls that share a lease's claim that it was released or withdrawn."""
    if token:
        context.publish(lease, "ended", [request, token, "released"], keep=True)
    else:
        context.publish(lease, "timed_out", [request], keep=True)


def _from_first_release(last_order: int, last_token: int, claims: list[list[Any]]) -> list[Any]:
    """Convert a snapshot of 0.1.0: its size was always 1, and each claim had its promotion."""
    promoted = [(one[0], one[6]) for one in claims if one[6] and not one[7]]  # of those that wait
    return [1, last_order, last_token, [one[:6] + one[7:] for one in claims], promoted]


def _deadline_key(claim: Claim) -> str:
    return f"{_DEADLINE}{claim.session}.{claim.request}"


def _holding_key(claim: Claim) -> str:
    return f"{_HOLDING}{claim.token}"


def _heir_key(claim: Claim) -> str:
    return f"{HEIR}{claim.token}"
