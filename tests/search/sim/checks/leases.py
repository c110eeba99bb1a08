"""Checks that leases never expire early or very late, and cannot be used without their secret.

These are the leases that own grants. A leader's lease for reads is in `reads.py` and `promises.py`.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

import attrs

from folkmoot.core.errors import LeaseLost
from folkmoot.core.protocol.confirmation import ABSENT, WILL_CONFIRM_BIT
from folkmoot.core.protocol.lease_scope import LeaseScope, acts_for_lease
from folkmoot.core.state.multiplexer import Multiplexer
from tests.search.sim.checks import Checker, Done, Step
from tests.search.sim.leases import FORGED, KEYS, Attempt

if TYPE_CHECKING:
    from tests.search.sim.application import Call
    from tests.search.sim.client import SimClient
    from tests.search.sim.member import Member

ROUNDING_MS = 1
"""Log time is in whole milliseconds."""
GAP_MAX_MS = 1000
"""While leases exist, an idle leader must propose an entry after this much log time, because only
new entries advance the time by which leases expire.
"""
PROPOSED_S = 1.5
"""How long a leader may take to propose an entry once one is needed to advance the leases' time.
This allows for a leadership transfer, which delays all proposals.
"""
LEAVING_MAX = 200
"""The number of batches for which an expired lease may remain if `options.low_bounds` is set, which
spreads its cleanup over many batches. In other runs it must be removed at once.
"""


@attrs.define(eq=False, slots=False)
class LeasesLast(Checker):
    """Checks that each lease lasts for as long as the servers have told any client that it would.

    Times are compared on the scheduler's clock. A reported remaining time is assumed to elapse on
    the fastest clock that any server may have. A real holder stops relying on its lease earlier
    still, by the rest of its `drift_margin`.
    """

    rule = "a lease lasts, and nobody else gets its grants, for as long as any client was promised"
    promised: dict[int, float] = attrs.field(factory=dict)
    lost: dict[int, tuple[float, str]] = attrs.field(factory=dict)
    """Lease -> the time and description of its first expiry or involuntary loss of a grant."""
    grants: dict[str, list[tuple[Attempt, float]]] = attrs.field(factory=dict)
    """Resource name -> the acquire calls that were granted, and when each learned of its grant."""
    released_at: dict[tuple[str, int], float] = attrs.field(factory=dict)

    def answered(self, client: SimClient, call: Call) -> None:
        if call.error is not None:
            return
        if call.name == "open_lease":
            self._promise(call.value, call.begun_at, call.args[1])
        elif call.name in ("renew_lease", "inspect_lease"):
            assert isinstance(call.scope, LeaseScope)
            self._promise(call.scope.lease, call.begun_at, call.value[0])
            self.world.trace.count("leases renewed", call.name == "renew_lease")

    def step(self, step: Step) -> None:
        for one in step.applied.leases_ended:
            self.world.trace.count(f"leases {'expired' if one.reason == 'expired' else 'revoked'}")
            if one.reason == "expired":
                self._lose(one.session_id, self.world.scheduler.now, f"expired at {one.index}")

    def releasing(self, attempt: Attempt) -> None:
        """Record when a grant's release was first requested. It may then pass to another lease."""
        key = attempt.target.name, attempt.token
        self.released_at.setdefault(key, self.world.scheduler.now)

    def lease_granted(self, attempt: Attempt) -> None:
        """Record that a lease got a lock or leadership, and check that no other lost it early."""
        grants, now = self.grants.setdefault(attempt.target.name, []), self.world.scheduler.now
        is_repeated = any(other.token == attempt.token for other, _ in grants)
        self.world.trace.count("lease grants repeated" if is_repeated else "lease grants")
        for other, told_at in grants:
            if other.token < attempt.token:
                self._succeeded(other, attempt, now)
            elif other.token > attempt.token:
                self._succeeded(attempt, other, told_at)
            elif other.lease is not attempt.lease:
                self.fail(f"two leases hold {attempt.target.name!r} with token {attempt.token}")
        grants.append((attempt, now))

    def _succeeded(self, old: Attempt, new: Attempt, at: float) -> None:
        released_at = self.released_at.get((old.target.name, old.token), math.inf)
        if min(released_at, old.withdrawn_at, old.lease.revoked_at) > at:
            what = f"lost {old.target.name!r} (token {old.token}) to lease {new.lease.number}"
            self._lose(old.lease.number, at, what)

    def _promise(self, lease: int, sent_at: float, remaining_ms: int) -> None:
        until = sent_at + (remaining_ms - ROUNDING_MS) / 1000 / self.world.fastest_rate
        self.promised[lease] = max(until, self.promised.get(lease, 0.0))
        self._judge(lease)

    def _lose(self, lease: int, at: float, what: str) -> None:
        self.lost[lease] = min((at, what), self.lost.get(lease, (math.inf, "")))
        self._judge(lease)

    def _judge(self, lease: int) -> None:
        at, what = self.lost.get(lease, (math.inf, ""))
        if at < self.promised.get(lease, 0.0):
            self.fail(f"lease {lease} {what}, {self.promised[lease] - at:.4f} s too early")


@attrs.define(eq=False, slots=False)
class LeasesEnd(Checker):
    rule = (
        "a lease and all that it owns are gone once its TTL has passed in log time, which only a "
        "renewal restarts; a leader keeps log time going"
    )
    ttls: dict[int, int] = attrs.field(factory=dict)
    due: dict[int, int] = attrs.field(factory=dict)
    """Lease -> the log time at which it expires. An entry is removed when its lease is gone."""
    overdue_for: dict[int, int] = attrs.field(factory=dict)
    """Lease -> the number of batches that it has survived since it was due to expire."""
    keys: set[int] = attrs.field(factory=set)
    """The IDs of the leases that have written a key, which they own, to the map named `KEYS`."""
    idle_since: dict[str, tuple[int, float]] = attrs.field(factory=dict)
    """Leader's name -> (its last log index, the time since which it should have proposed another
    entry to advance the leases' time).
    """

    def step(self, step: Step) -> None:
        if not self.world.options.lease_rate:
            return
        time, state = step.batch.log_time, step.multiplexer
        for done in step.done:
            if not done.error:
                self._follow(done, time, state)
        for lease, due in list(self.due.items()):
            if state.sessions.get(lease) is None and lease not in state.sessions.leaving:
                del self.due[lease]
                expired = (one for one in step.applied.leases_ended if one.reason == "expired")
                if due > time and any(one.session_id == lease for one in expired):
                    self.world.trace.count("leases expired by downtime")
            elif due <= time:
                batches = self.overdue_for[lease] = self.overdue_for.get(lease, 0) + 1
                if batches > (LEAVING_MAX if self.world.options.low_bounds else 0):
                    self.fail(f"lease {lease} was due at {due}, and is still there at {time}")
        self._compare_keys(state)

    def _follow(self, done: Done, time: int, state: Multiplexer) -> None:
        _, name, args, *_ = done.operation
        if name == "open_lease":
            self.ttls[done.value], self.due[done.value] = args[1], time + args[1]
        elif acts_for_lease(done.operation):
            lease = LeaseScope(*done.operation[3]).lease
            if self.due.get(lease, 0) <= time:
                self.fail(f"lease {lease} is over, and could still be used: {done}")
            if name == "renew_lease":
                self.due[lease] = max(self.due[lease], time + (args[0] or self.ttls[lease]))
            elif done.kind == "map" and state.directory.resources[done.resource].name == KEYS:
                self.keys.add(lease)

    def _compare_keys(self, state: Multiplexer) -> None:
        resource = state.directory.named(KEYS)
        found = set() if resource is None else set(map(int, resource.machine._values))
        living = {one for one in self.keys if state.sessions.get(one) is not None}
        if not living <= found <= self.due.keys():
            self.fail(f"leases {sorted(found)} have keys; of those that live, {sorted(living)} do")

    def turned(self, member: Member) -> None:
        if not self.due:
            return
        raft, state, now = member.raft, member.multiplexer, self.world.scheduler.now
        if not (raft.is_leader_ready and state.index == raft.last_index and state.sessions.leases):
            self.idle_since.pop(member.name, None)
            return
        dues = (self.due.get(one.id, math.inf) for one in state.sessions.leases)
        if raft._leader.log_time() > min(state.time + GAP_MAX_MS, *dues):
            index, since = self.idle_since.get(member.name, (0, now))
            if index != state.index:
                self.idle_since[member.name] = state.index, now
            elif now - since > PROPOSED_S:
                self.fail(f"server {member.name} has owed an entry for {now - since:.2f} s")


@attrs.define(eq=False, slots=False)
class AbsentWaitersLeave(Checker):
    """Checks that a lease's lock request is dropped once no caller is left to receive its grant.

    Only requests whose callers all promised to confirm the grant may be dropped. The checker models
    the locks and elections of `LeaseWork` from the applied commands.
    """

    rule = (
        "a lease's claim that no caller has received ends with the last session that asked, if all "
        "promised to confirm; no other claim ends with a session"
    )
    askers: dict[tuple[int, int, int], set[int] | None] = attrs.field(factory=dict)
    """(resource ID, lease ID, arrival order of the lease's lock request) -> the sessions whose
    callers await the grant. The request must end with the last of them. None means that it outlives
    its sessions: a caller has received the grant, or made no promise to confirm it.
    """

    def step(self, step: Step) -> None:
        if not self.world.options.lease_rate:
            return
        state, used = step.multiplexer, set()
        for done in step.done:
            if not done.error and acts_for_lease(done.operation):
                scope = LeaseScope(*done.operation[3])
                used.add(scope.lease)
                self._follow(done, scope, state)
        for key, askers in list(self.askers.items()):
            resource, lease, order = key
            is_absent = askers is not None and not any(map(state.sessions.get, askers))
            if (claim := _claim(state, resource, lease)) and claim.order == order:
                if is_absent:
                    self.fail(f"claim {order} of lease {lease} outlives sessions {askers}")
                continue
            del self.askers[key]
            # If this batch used the lease, the dropped claim may be a newer one than `key`.
            if lease not in used and _was_dropped(step, resource, lease):
                self.world.trace.count("absent waiters dropped")
                if not is_absent:
                    self.fail(f"claim {order} of lease {lease} was dropped; askers: {askers}")

    def _follow(self, done: Done, scope: LeaseScope, state: Multiplexer) -> None:
        _, name, args, _ = done.operation
        if name not in ("acquire", "campaign", "confirm_grant"):
            return
        resource = args[0] if name == "confirm_grant" else done.resource
        claim = _claim(state, resource, scope.lease)
        if claim is None or claim.order > done.index:
            return  # the claim ended later in the same batch
        key = resource, scope.lease, claim.order
        token = done.value[1] if name == "campaign" else done.value
        if name == "confirm_grant" or token or scope.attempt < WILL_CONFIRM_BIT:
            self.askers[key] = None
        elif (askers := self.askers.setdefault(key, set())) is not None:
            askers.add(done.session)


def _claim(state, resource_id, lease):
    resource = state.directory.resources.get(resource_id)
    if resource is None or not resource.name.endswith(" of leases"):
        return None
    return resource.machine._grants.find(lease, 1 << 61 | lease)


def _was_dropped(step, resource_id, lease):
    resource = step.multiplexer.directory.resources.get(resource_id)
    notes = step.multiplexer.journal._by_name.get(resource and resource.name, ())
    return any(
        index >= step.batch.first_index and (owner, why) == (lease, ABSENT)
        for _, index, _, owner, _, _, _, why, _ in notes
    )


@attrs.define(eq=False, slots=False)
class LeasesAreSecret(Checker):
    rule = "the log has no lease's secret, and a wrong secret is refused"

    def step(self, step: Step) -> None:
        for lease in self.world.leases[-20:]:
            if lease.secret in bytes(step.batch.data):
                self.fail(f"the batch at {step.batch.first_index} has a lease's secret")

    def answered(self, client: SimClient, call: Call) -> None:
        if isinstance(call.scope, LeaseScope) and call.scope.proof == FORGED:
            self.world.trace.count("forged leases refused", isinstance(call.error, LeaseLost))
            if call.error is None:
                self.fail(f"{call.name} of lease {call.scope.lease} passed with a wrong secret")
