"""Checks access rules and quotas against simple models built from the operators' commands."""

from __future__ import annotations

import math
from bisect import bisect_right
from collections import Counter
from typing import TYPE_CHECKING

import attrs

from folkmoot.client.session.events import Event
from folkmoot.core.errors import FolkmootError, LimitExceeded, PermissionDenied
from folkmoot.core.state.journal import REVOKED
from folkmoot.core.state.multiplexer import Multiplexer
from tests.search.sim.checks import Checker, Done, Step
from tests.search.sim.tenants import ALL_TENANTS, AMOUNTS, MAPS, OPERATOR, TENANTS

if TYPE_CHECKING:
    from tests.search.sim.application import Ask, Call
    from tests.search.sim.client import SimClient

NEEDS = {
    **dict.fromkeys(("get", "subscribe", "unsubscribe"), "read"),
    **dict.fromkeys(("set", "delete"), "write"),
    **dict.fromkeys(("acquire", "release", "withdraw"), "lock"),
}


@attrs.frozen
class Rules:
    """The access rules that are in force from log index `index` until the next change."""

    index: int = 0
    is_on: bool = False
    said: dict[tuple[str, str, str], bool | None] = attrs.field(factory=dict)
    """(identity, resource name, action) -> True if allowed, False if denied, None if unset."""

    def allow(self, identity: str, action: str, name: str) -> bool:
        """Return whether `identity` may perform `action` on the resource `name`.

        Everything is allowed while enforcement is off. Otherwise a denial overrides any permission,
        and denying "read" denies all actions. "write" and "lock" each imply "read" and "create".
        """
        said = {
            (what, allows)
            for (who, above, what), allows in self.said.items()
            if who in (identity, ALL_TENANTS) and f"{name}/".startswith(f"{above}/")
        }
        giving = (action, "write", "lock") if action in ("read", "create") else (action,)
        is_denied = (action, False) in said or ("read", False) in said
        return not self.is_on or (not is_denied and any((one, True) in said for one in giving))


@attrs.define(eq=False, slots=False)
class RulesDecide(Checker):
    rule = "a client does, reads and hears what the rules allow as of that index, and nothing else"
    history: list[Rules] = attrs.field(factory=lambda: [Rules()])

    def step(self, step: Step) -> None:
        for done in step.done:
            name, args, last = done.operation[1], done.operation[2], self.history[-1]
            if name == "enforce_rules" and not done.error:
                self.history.append(Rules(done.index, args[0], last.said))
            elif name == "set_rules" and not done.error:
                who, above, actions, allows = args
                said = last.said | {(who, above, one): allows for one in actions}
                self.history.append(Rules(done.index, last.is_on, said))
            self.world.trace.count("changes of the policy", self.history[-1] is not last)

    def answered(self, client: SimClient, call: Call) -> None:
        self.world.trace.count("commands denied", isinstance(call.error, PermissionDenied))
        # A server also checks access before it proposes a command, with rules that may be outdated.
        # So accept a denial under any rules since the entry that opened the session, which the
        # server must have applied. The session ID is that entry's index.
        self._judge(client, call, since=call.session_id)

    def read(self, client: SimClient, ask: Ask) -> None:
        self.world.trace.count("reads denied", isinstance(ask.error, PermissionDenied))
        self._judge(client, ask, since=ask.index)

    def event(self, client: SimClient, event: Event) -> None:
        if client.is_tenant:
            action = "lock" if event.kind == "grant" else "read"
            self._demand_right(client, action, event.target.name, event.index)

    def _judge(self, client: SimClient, operation: Call | Ask, since: int) -> None:
        name, index, error = operation.target.name, operation.index, operation.error
        is_denied = isinstance(error, PermissionDenied)
        if is_denied and not client.is_tenant:
            self.fail(f"{client.name} may do everything, and was told: {error}")
        if not client.is_tenant or operation.name == "together":
            return
        action = NEEDS[operation.name]
        if error is None:
            self._demand_right(client, action, name, index)
        elif is_denied:
            action = "create" if "the right 'create'" in str(error) else action
            meanwhile = self.history[self._position(since) : self._position(index) + 1]
            if all(rules.allow(client.identity, action, name) for rules in meanwhile):
                self.fail(f"denied at {index}, though allowed since {since}: {error}")

    def _demand_right(self, client: SimClient, action: str, name: str, index: int) -> None:
        rules = self.history[self._position(index)]
        self.world.trace.count("uses allowed by a rule", rules.is_on)
        if not rules.allow(client.identity, action, name):
            self.fail(f"at {index} {client.identity} could {action} {name!r}, under {rules}")

    def _position(self, index: int) -> int:
        return bisect_right(self.history, index, key=lambda rules: rules.index) - 1


@attrs.define(eq=False, slots=False)
class KeptWhileCountedOn(Checker):
    rule = (
        "what a revoked session held passes on only when a client that is cut off has given it up"
    )
    counted_on: dict[int, float] = attrs.field(factory=dict)
    """Session ended by an access change -> the scheduler time until which its client may still
    believe that it holds its locks.
    """

    def step(self, step: Step) -> None:
        if not self.world.options.policy_rate or self.world.options.clock_spread:
            return
        revoked = {one.session_id for one in step.applied.ended if one.reason == REVOKED}
        for client in self.world.clients.values():
            session = client.core.session
            if session.id in revoked and session.owns:
                self.counted_on[session.id] = client.clock.true(client.core.local_deadline)
        for session_id in sorted(self.counted_on.keys() - step.multiplexer.sessions.leaving.keys()):
            early_s = self.counted_on.pop(session_id) - self.world.scheduler.now
            if early_s > 0:
                self.fail(f"what session {session_id} held is free {early_s:.3f} s too early")


@attrs.define(eq=False, slots=False)
class QuotasHold(Checker):
    rule = "who has reached a quota gets no more, and nobody is refused for a quota of another's"
    quotas: dict[tuple[str, str], int] = attrs.field(factory=dict)
    """(identity, kind of quota) -> the limit, or -1 if the quota was removed."""
    used: Counter[tuple[str, str]] = attrs.field(factory=Counter)
    """(identity, kind of quota) -> the usage before the current batch."""
    sizes: dict[int, int] = attrs.field(factory=dict)
    """Map's resource ID -> its bytes before the batch. Removed once a command changes the map."""

    def step(self, step: Step) -> None:
        if not self.world.options.policy_rate:
            return
        used = _usage(step.multiplexer)
        most = {key: max(self._limit(*key), self.used[key]) for key in used}
        for done in step.done:
            if done.operation[1] == "set_quota" and not done.error:
                who, amounts = done.operation[2]
                self.quotas |= {(who, what): amount for what, amount in amounts.items()}
                most = {key: max(most[key], self._limit(*key)) for key in used}
            elif done.operation[1] in ("set", "delete") and not done.error:
                self._check_bytes(step.multiplexer, done)
        for key, count in used.items():
            if count > most[key]:
                self.fail(f"at {step.batch.last_index} {key} has grown to {count}: {self.quotas}")
        refused = sum(not opened.session_id for opened in step.applied.opened)
        self.world.trace.count("over the quota: sessions", refused)
        resources = step.multiplexer.directory.resources.values()
        self.sizes = {one.id: one.machine.stored_bytes for one in resources if one.name in MAPS}
        self.used = used

    def _check_bytes(self, state: Multiplexer, done: Done) -> None:
        """Fail if a `set` succeeded although the map alone had used up the writer's byte quota."""
        size_bytes, session = self.sizes.pop(done.resource, 0), state.sessions.get(done.session)
        is_full = session is not None and size_bytes >= self._limit(session.identity, "bytes")
        if is_full and done.operation[1] == "set":
            self.fail(f"a write beside {size_bytes} bytes was taken, under {self.quotas}: {done}")

    def _limit(self, identity: str, what: str) -> float:
        if identity == OPERATOR:
            return math.inf
        limits = (self.quotas.get((who, what), -1) for who in (identity, ALL_TENANTS))
        return next((limit for limit in limits if limit >= 0), math.inf)

    def answered(self, client: SimClient, call: Call) -> None:
        self._judge_refusal(client, call.error)

    def read(self, client: SimClient, ask: Ask) -> None:
        self._judge_refusal(client, ask.error)

    def _judge_refusal(self, client: SimClient, error: FolkmootError | None) -> None:
        if isinstance(error, LimitExceeded) and "quota" in str(error):
            what = next((one for one in AMOUNTS if f"--{one}" in str(error)), "rate")
            self.world.trace.count(f"over the quota: {what}")
            had_one = any((who, what) in self.quotas for who in (client.identity, ALL_TENANTS))
            if not (client.is_tenant and had_one):
                self.fail(f"{client.name} never had such a quota: {error}")


def _usage(state: Multiplexer) -> Counter[tuple[str, str]]:
    """Count what tenants use, without the product's own tallies."""
    used: Counter[tuple[str, str]] = Counter()
    resources = state.directory.resources.values()
    used.update((str(one.creator), "resources") for one in resources if one.creator in TENANTS)
    maps = [one.machine for one in resources if one.name in MAPS]
    for session in state.sessions:
        if session.identity in TENANTS:
            used[session.identity, "sessions"] += 1
            used[session.identity, "watches"] += sum(one.watches_of(session.id) for one in maps)
    return used
