"""A workload under changing access rules and quotas. `checks/policy.py` checks it.

The usual clients act as operators, which have all rights and change the policy at random.
Additional clients act as tenants, which attempt operations regardless of their rights.
"""

from __future__ import annotations

from typing import Any

from folkmoot.core.types import Consistency
from tests.search.sim.application import KEYS, Application, Claim

OPERATOR = "client/operator"
TENANTS = ("client/team-red", "client/team-red", "client/team-blue")
"""The identity of each tenant. Two share an identity, and therefore its quotas."""
ALL_TENANTS = "client/team-*"
MAPS = ("shop", "shop/a", "shop/b", "shop2")
"""The tenants' maps. A rule on "shop" covers all but "shop2"."""
LOCK = "shop/lock"
AMOUNTS = {
    "sessions": (2, 3),
    "resources": (0, 1, 3),
    "bytes": (20, 400),
    "watches": (0, 1, 2),
    "rate": (2, 10),
}
TENANT_RATE = 5.0
"""Each tenant's steps per second."""


class Operator(Application):
    """Runs the main workload with admin rights, and changes access rules and quotas at random."""

    def start(self) -> None:
        super().start()
        self._change("set_rules", OPERATOR, "", ["admin"], True)
        self._change("set_rules", ALL_TENANTS, "shop", ["write", "lock"], True)
        self._change("enforce_rules", True)
        # A tenant reaches its session quota only by restarting, which is rare, so set the quota at
        # the start.
        if self.rng.random() < 0.5:
            self._change("set_quota", TENANTS[0], {"sessions": 2})
        options = self.client.world.options
        self.repeat(options.policy_rate / options.clients, self._change_something)

    def _change_something(self) -> None:
        rng = self.rng
        who, kind = rng.choice((*TENANTS, ALL_TENANTS)), rng.random()
        if kind < 0.5:
            name, action = rng.choice((*MAPS, LOCK)), rng.choice(("read", "write", "lock"))
            self._change("set_rules", who, name, [action], rng.choice((True, False, None)))
        elif kind < 0.6:
            self._change("enforce_rules", rng.random() < 0.7)
        else:
            what = rng.choice(list(AMOUNTS))
            self._change("set_quota", who, {what: rng.choice((-1, *AMOUNTS[what]))})

    def _change(self, name: str, *args: Any) -> None:
        self._call(self.client.core.targets.directory, name, args)


class Tenant(Application):
    """Reads, writes, watches and locks, whether or not the policy allows it."""

    def start(self) -> None:
        make = self.client.core.targets.make
        self._maps = [make(name, "map", 1, {}) for name in MAPS]
        self.claims = [Claim(make(LOCK, "lock", 1, {}))]
        self.repeat(TENANT_RATE, self._try_something)

    def probe(self) -> None:
        self._call(self._maps[0], "set", self._item())
        self.client.wake()

    def _try_something(self) -> None:
        rng = self.rng
        target, kind = rng.choice(self._maps), rng.random()
        if kind < 0.25:
            consistency = rng.choice((Consistency.LINEARIZABLE, Consistency.SEQUENTIAL))
            self._ask(target, "get", (rng.choice(KEYS),), consistency)
        elif kind < 0.5:
            self._call(target, "set", self._item())
        elif kind < 0.6:
            self._call(target, "delete", (rng.choice(KEYS),))
        elif kind < 0.7:
            self._together([(one, "set", self._item()) for one in rng.sample(self._maps, 2)])
        elif kind < 0.85:
            self._call(
                target, rng.choice(("subscribe", "subscribe", "unsubscribe")), ("prefix", "")
            )
        elif self.claims[0].state == "idle":
            self._ask_for(self.claims[0])

    def _item(self) -> tuple[str, bytes]:
        self._written += 1
        value = f"{self.client.name}.{self.client.life}.{self._written}"
        return self.rng.choice(KEYS), value.encode()

    def _fenced_write(self, claim: Claim) -> None:
        """Skip the write: the `OneHolder` checker would take denied access for a stale token."""
