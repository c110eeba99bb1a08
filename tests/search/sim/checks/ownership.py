"""Checks of locks and elections: mutual exclusion, tokens, fences, and release at session end."""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING, Any

import attrs

from folkmoot.client.session.resources import Target
from folkmoot.core.errors import LimitExceeded
from folkmoot.core.protocol.codec import unpack
from folkmoot.core.protocol.lease_scope import acts_for_lease
from folkmoot.core.state.journal import REVOKED, UNREAD
from folkmoot.core.state.multiplexer import Multiplexer
from folkmoot.primitives.base.grant_queue import GrantQueue
from folkmoot.primitives.watching.subscription_table import Subscriptions
from tests.search.sim.checks import Checker, Done, Step

if TYPE_CHECKING:
    from tests.search.sim.client import SimClient

EXCLUSIVE = "lock", "election"
LEAVING_MAX = 200
"""The number of batches within which an ended session must have released everything, if
`options.low_bounds` is set. In such runs, a batch may clean up only one resource.
"""
FENCES, ENDS, GRANTS = 0, 1, 2
"""Kinds of change, in the order in which `OneHolder` processes them within one entry."""


@attrs.define
class Holding:
    """The holder of a lock or an election, as derived from command results and events."""

    session: int = 0
    request: int = 0
    token: int = 0
    last_token: int = 0
    is_leaving: bool = False
    """Whether the holder's session has ended, but the machine may be notified only in a later
    batch. The grant may then still exist, until the resource is granted again.
    """


@attrs.define(eq=False, slots=False)
class OneHolder(Checker):
    rule = "invariant 6: at any index at most one session holds; tokens strictly increase"
    holdings: dict[int, Holding] = attrs.field(factory=dict)
    waiting: dict[tuple[int, int], int] = attrs.field(factory=dict)
    """(session, resource) -> the number of waiting claims. Used only for coverage counters."""
    ended: set[tuple[int, int, int, int]] = attrs.field(factory=set)
    """(index, resource, session, request) of claims that a command ended."""

    def step(self, step: Step) -> None:
        changes: list[tuple[int, int, int, list[int]]] = []
        for done in step.done:
            begins = done.operation[1] in ("acquire", "campaign")
            if begins and step.is_followed(done.resource, *EXCLUSIVE):
                self.holdings.setdefault(done.resource, Holding())
            if done.resource in self.holdings:
                changes += self._by_command(done)
            is_fenced = len(done.operation) == 4 and not acts_for_lease(done.operation)
            if is_fenced and done.error != LimitExceeded.code:
                resource, token = done.operation[3]
                changes.append((done.index, FENCES, resource, [token, int(not done.error)]))
        for one in step.applied.ended:
            if one.reason != "unknown":
                changes.append((one.index, ENDS, 0, [one.session_id]))
                self._queued(one.session_id, one.reason)
        for session, batches in step.events.items():
            for index, events in batches:
                for event in events:
                    resource, kind, payload = unpack(event)
                    if step.is_followed(resource, *EXCLUSIVE):
                        changes += self._by_event(index, session, resource, kind, payload)
        # Sort two grants of one entry by their tokens, which are the last field.
        changes.sort(key=lambda one: (*one[:3], one[3][::-1]))
        for index, what, resource, fields in changes:
            self._change(index, what, resource, fields, step.multiplexer)
        self._compare(step.multiplexer, {one.session_id for one in step.applied.ended})

    def _by_command(self, done: Done) -> list[tuple[int, int, int, list[int]]]:
        name, args, value = done.operation[1], done.operation[2], done.value
        if done.error:
            return []
        if name in ("acquire", "campaign"):
            token = value if type(value) is int else (value or [0, 0])[1]
            if token:
                return [(done.index, GRANTS, done.resource, [done.session, args[0], token])]
            if value != [] and args[-1] != 0:
                self._waits(done.session, done.resource, 1)
        elif name == "release":
            return [(done.index, ENDS, done.resource, [done.session, 0, args[0]])]
        elif name == "withdraw" and value:
            self.world.trace.count("claims withdrawn")
            holding = self.holdings[done.resource]
            if not (holding.session == done.session and holding.request == args[0]):
                self._waits(done.session, done.resource, -1)
            return [(done.index, ENDS, done.resource, [done.session, args[0]])]
        return []

    def _by_event(
        self, index: int, session: int, resource: int, kind: str, payload: Any
    ) -> list[tuple[int, int, int, list[int]]]:
        if kind == "grant":
            self.world.trace.count("grants by event")
            self._waits(session, resource, -1)
            return [(index, GRANTS, resource, [session, payload[0], payload[1]])]
        if kind == "timed_out":
            self.world.trace.count("waits timed out")
            self._waits(session, resource, -1)
        return []

    def _waits(self, session: int, resource: int, by: int) -> None:
        self.waiting[session, resource] = self.waiting.get((session, resource), 0) + by

    def _queued(self, session: int, reason: str) -> None:
        for key in [key for key in self.waiting if key[0] == session]:
            if self.waiting.pop(key) > 0 and reason == "expired":
                self.world.trace.count("expired while queued")

    def _change(
        self, index: int, what: int, resource: int, fields: list[int], multiplexer: Multiplexer
    ) -> None:
        if what == GRANTS:
            self._grant(index, resource, *fields)
        elif what == FENCES:
            self._fence(index, resource, fields[0], bool(fields[1]))
        elif len(fields) == 1:
            for holding in self.holdings.values():
                if holding.session == fields[0]:
                    holding.session = 0
                    holding.is_leaving = fields[0] in multiplexer.sessions.leaving
        else:
            holding = self.holdings[resource]
            session, request, *token = fields
            self.ended.add((index, resource, session, request))
            mine = holding.session == session and holding.request == request
            if mine or (token and holding.token == token[0]):
                holding.session = 0

    def _grant(self, index: int, resource: int, session: int, request: int, token: int) -> None:
        self.world.trace.count("grants")
        holding = self.holdings.setdefault(resource, Holding())
        if holding.session:
            self.fail(
                f"resource {resource} is granted to session {session} at {index}, "
                f"while session {holding.session} holds it with token {holding.token}"
            )
        if token <= holding.last_token:
            self.fail(
                f"resource {resource} is granted with token {token} at {index}, "
                f"after token {holding.last_token}"
            )
        holding.session, holding.request, holding.is_leaving = session, request, False
        holding.token = holding.last_token = token
        if (index, resource, session, request) in self.ended:
            # A timer, such as the end of a lock delay, granted this request in the same entry whose
            # command then withdrew it.
            holding.session = 0

    def _compare(self, multiplexer: Multiplexer, ended: set[int]) -> None:
        """Check that each machine's holder matches the one derived from results and events."""
        resources = multiplexer.directory.resources
        for resource_id, holding in self.holdings.items():
            resource = resources.get(resource_id)
            grants: GrantQueue | None = getattr(resource and resource.machine, "_grants", None)
            if grants is not None:
                token = grants.holder.token if grants.holder is not None else 0
                is_unheard = grants.holder is not None and grants.holder.session in ended
                if is_unheard and not holding.session and token > holding.last_token:
                    # The holder's session ended in the batch that made the grant. Its grant event
                    # was discarded with it, so take the token from the state machine.
                    holding.token = holding.last_token = token
                    holding.is_leaving = True
                may_be = {holding.token if holding.session else 0}
                if holding.is_leaving:
                    may_be.add(holding.token)
                if token not in may_be:
                    self.fail(f"{resource} has holder {grants.holder}, told was {holding}")

    def _fence(self, index: int, resource: int, token: int, passed: bool) -> None:
        """Check that a fenced write succeeds if and only if its token's grant is held (bug I1).

        Either result is accepted while the holder's ended session is still being cleaned up.
        """
        self.world.trace.count("fenced writes" if passed else "fenced writes refused")
        holding = self.holdings.get(resource, Holding())
        held = bool(holding.session) and holding.token == token
        if passed != held and not (holding.is_leaving and holding.token == token):
            self.fail(
                f"a write at {index} fenced with token {token} of resource {resource} "
                f"{'passed' if passed else 'was refused'}, told was {holding}"
            )


@attrs.define(eq=False, slots=False)
class NothingOwnedByTheDead(Checker):
    rule = (
        "H8, I2: what a session owned or waited for is gone in the entry that ends it; if it ends "
        "early (a right is revoked, or too much is unread), one timeout later, as its client may "
        "still count on it. With low bounds, within LEAVING_MAX batches"
    )
    ended_early_at: dict[int, int] = attrs.field(factory=dict)
    """Session -> the log time at which the servers ended it early, because an access right was
    revoked or its client had left too much data unread.
    """
    leaving_for: Counter[int] = attrs.field(factory=Counter)
    """Ended session -> the number of batches that its cleanup has taken so far."""

    def step(self, step: Step) -> None:
        for one in step.applied.ended:
            if one.reason == REVOKED:
                self.world.trace.count("sessions revoked")
            known = step.multiplexer.journal.ended.get(one.session_id)
            is_unread = one.reason == "expired" and known is not None and known.why == UNREAD
            if one.reason == REVOKED or is_unread:
                self.ended_early_at[one.session_id] = step.batch.log_time
        alive = step.multiplexer.sessions
        has_ended = step.applied.ended or step.applied.leases_ended
        if not (has_ended or alive.leaving) and step.batch.last_index % 16:
            return
        since = step.batch.log_time - 1000 * self.world.options.session_timeout_s
        spared = {one for one, time in self.ended_early_at.items() if time > since}
        # Skip ended leases, whose cleanup `LeasesEnd` checks.
        spared |= {one.id for one in alive.leaving.values() if one.is_lease}
        if self.world.options.low_bounds:
            self.leaving_for.update(alive.leaving.keys() - spared)
            spared |= {one for one in alive.leaving if self.leaving_for[one] <= LEAVING_MAX}
        for resource in step.multiplexer.directory.resources.values():
            owners = list(resource.sessions)
            grants: GrantQueue | None = getattr(resource.machine, "_grants", None)
            if grants is not None:
                owners += [claim.session for claim in grants]
            subscriptions: Subscriptions | None = getattr(resource.machine, "_subscriptions", None)
            if subscriptions is not None:
                owners += subscriptions.everybody()
            dead = sorted(owner for owner in set(owners) - spared if alive.get(owner) is None)
            if dead:
                self.fail(f"{resource.describe()} is owned by sessions {dead}, which have ended")


@attrs.define(eq=False, slots=False)
class BelieversExclude(Checker):
    rule = "I1, I3: two clients never believe at one time that they hold the same lock"
    believers: dict[str, dict[str, tuple[SimClient, int]]] = attrs.field(factory=dict)

    def granted(self, client: SimClient, target: Target, token: int) -> None:
        if not client.core.session.owns or client.is_expired():
            return  # the grant arrived when the session was already lost
        believers = self.believers.setdefault(target.name, {})
        for name, (other, other_token) in list(believers.items()):
            if not other.is_alive or other.is_expired():
                del believers[name]
            elif other is not client and self.world.options.uses_leases:
                self.fail(
                    f"{client.name} holds {target.name!r} with token {token}, and {name} counts "
                    f"on its token {other_token} for "
                    f"{other.core.local_deadline - other.clock.now():.3f} s more"
                )
        believers[client.name] = (client, token)

    def given_up(self, client: SimClient, target: Target) -> None:
        self.believers.get(target.name, {}).pop(client.name, None)
