"""The access policy: rules, tokens and quotas, and the rights that they give an identity.

Pure: no I/O, no clock, no randomness.

The policy is replicated state. `policy_commands.py` changes it, and `authorizer.py` enforces it.

An identity is a client's authenticated name, such as "client/billing". It is empty without TLS. A
rule allows or denies one action to the identities that match a pattern, on a name and all names
below it: "orders" covers "orders" and "orders/7", but not "orders2". Access is denied by default,
and a deny rule overrides all allow rules, so the order of rules does not matter.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable, Mapping
from typing import Any, Literal, NamedTuple, get_args

import attrs

from folkmoot.core import lazy_attrs
from folkmoot.core.errors import PermissionDenied

Action = Literal["read", "publish", "consume", "write", "lock", "create", "delete", "admin"]
ACTIONS: tuple[str, ...] = get_args(Action)
ANYBODY = "anybody"
"""Marks an operation that needs no right, as it affects only its caller or filters its result."""

Actions = frozenset[str]
ALLOWS: Mapping[str, Actions] = {
    "read": Actions({"read"}),
    "publish": Actions({"publish", "create"}),
    "consume": Actions({"consume", "read", "create"}),
    "write": Actions({"write", "publish", "consume", "read", "create"}),
    "lock": Actions({"lock", "read", "create"}),
    "create": Actions({"create"}),
    "delete": Actions({"delete"}),
    "admin": Actions(ACTIONS),
}
"""The rights that allowing each action grants.

The result of a command usually reveals some of the resource's state, so allowing "consume", "write"
or "lock" also allows "read".
"""
DENIES: Mapping[str, Actions] = {
    "read": Actions({"read", "consume", "write", "lock", "admin"}),
    "publish": Actions({"publish", "admin"}),
    "consume": Actions({"consume", "admin"}),
    "write": Actions({"write", "publish", "consume", "admin"}),
    "lock": Actions({"lock", "admin"}),
    "create": Actions({"create"}),
    "delete": Actions({"delete"}),
    "admin": Actions({"admin"}),
}
"""The rights that denying each action removes."""

EVERYTHING = ""
"""The rule name that covers all resources. "admin" on it is the right to operate the cluster."""
CLIENT, NODE = "client/", "node/"
"""The prefixes of client and server identities."""
LOCAL = "local"
"""The identity of a program that embeds a node.

It is exempt from rules, because it can access the data files anyway.
"""
QUOTAS = ("sessions", "resources", "bytes", "watches", "rate")
"""The quota names that are valid at every feature level.

Below `LEASE_LEVEL`, the error for an unknown quota lists these names. Old logs must replay with the
same messages, so do not extend this tuple.
"""
ALL_QUOTAS = (*QUOTAS, "leases")
"""The quota names that are valid once the cluster's feature level supports leases."""
_CACHED_MAX = 4096
"""The most identities whose rights and quotas are cached."""


class Rule(NamedTuple):
    """One access rule. `who` is an identity, or an identity prefix followed by "*"."""

    who: str
    name: str
    action: str
    allows: bool

    def covers(self, name: str) -> bool:
        """Return whether the rule applies to this resource name."""
        return self.name in (EVERYTHING, name) or name.startswith(self.name + "/")


class Token(NamedTuple):
    """The identity and expiry time of a token. The policy stores them under the token's hash."""

    identity: str
    ends_at: int
    """The expiry time, in Unix seconds."""


def fits(pattern: str, identity: str) -> bool:
    """Return whether an identity matches a pattern."""
    return identity.startswith(pattern[:-1]) if pattern.endswith("*") else identity == pattern


class Rights:
    """The rights of one identity on each resource name.

    The rules divide the sorted names into ranges with equal rights. Rights are computed once per
    range, and a listing can skip a whole range that the identity may not read.
    """

    def __init__(self, rules: Iterable[Rule]) -> None:
        self.rules = tuple(rules)
        denied = {one.action for one in self.rules if one.name == EVERYTHING and not one.allows}
        self.denies_everything = len(denied) == len(ACTIONS)
        names = {rule.name for rule in self.rules} - {EVERYTHING}
        ends = ("", "\0", "/", "0")  # "0" is the character after "/"
        self._boundaries = sorted({name + end for name in names for end in ends})
        self._by_range: dict[int, Actions] = {}

    def on(self, name: str) -> Actions:
        """Return the actions that are allowed on this resource name."""
        range_index = bisect_right(self._boundaries, name)
        found = self._by_range.get(range_index)
        if found is None:
            rules = [rule for rule in self.rules if rule.covers(name)]
            allowed = Actions().union(*(ALLOWS[one.action] for one in rules if one.allows))
            found = allowed.difference(*(DENIES[one.action] for one in rules if not one.allows))
            self._by_range[range_index] = found
        return found

    def next_border(self, name: str) -> str | None:
        """Return the next name in sort order at which the rights may change, if any."""
        range_index = bisect_right(self._boundaries, name)
        return self._boundaries[range_index] if range_index < len(self._boundaries) else None


_ALL = Rule("*", EVERYTHING, "admin", allows=True)
_UNRESTRICTED = Rights([_ALL])


@lazy_attrs.frozen(eq=False)
class Policy:
    """All rules, tokens and quotas. A policy is immutable, so its caches never become stale."""

    is_on: bool = False
    """Whether the access rules are enforced. Tokens and quotas apply even if this is False."""
    rules: tuple[Rule, ...] = ()
    tokens: Mapping[bytes, Token] = attrs.field(factory=dict, repr=False)
    """The issued tokens, by hash."""
    quotas: Mapping[str, Mapping[str, int]] = attrs.field(factory=dict)
    """The limits, by identity pattern and then by quota name (see `ALL_QUOTAS`)."""
    is_active: bool = attrs.field(init=False)
    """Whether operations must be checked, because rules are enforced or quotas exist."""
    _rights: dict[str, Rights] = attrs.field(init=False, factory=dict, repr=False)
    _quotas: dict[str, Mapping[str, int]] = attrs.field(init=False, factory=dict, repr=False)

    @is_active.default
    def _is_active(self) -> bool:
        return self.is_on or bool(self.quotas)

    def rights_of(self, identity: str) -> Rights:
        """Return an identity's effective rights.

        They are unrestricted if the rules are not enforced, or if the identity is `LOCAL`.
        """
        if not self.is_on or identity == LOCAL:
            return _UNRESTRICTED
        found = self._rights.get(identity)
        if found is None:
            if len(self._rights) >= _CACHED_MAX:
                self._rights.clear()
            found = self._rights[identity] = self.by_rules(identity)
        return found

    def by_rules(self, identity: str) -> Rights:
        """Compute an identity's rights from the rules, even if enforcement is turned off.

        A server's identity ("node/...") has every right that no rule denies. Other identities have
        only the rights that a rule allows and none denies.
        """
        rules = [rule for rule in self.rules if fits(rule.who, identity)]
        return Rights([_ALL, *rules] if identity.startswith(NODE) else rules)

    def allows(self, identity: str, action: str, name: str = EVERYTHING) -> bool:
        """Return whether an identity may perform an action on a name (default: the cluster)."""
        return action in self.rights_of(identity).on(name)

    def check_token(self, token_hash: bytes) -> None:
        """Raise PermissionDenied if a token was revoked. An empty hash means no token."""
        if token_hash and token_hash not in self.tokens:
            raise PermissionDenied(
                "this client's token was revoked: an administrator makes a new one by "
                "`folkmoot token issue NAME`"
            )

    def shuts_out(self, identity: str) -> bool:
        """Return whether all actions are denied on all names, so the identity cannot connect."""
        return self.rights_of(identity).denies_everything

    def quota_of(self, identity: str) -> Mapping[str, int]:
        """Return an identity's limits, each from the most specific pattern that sets it."""
        found = self._quotas.get(identity)
        if found is None:
            if len(self._quotas) >= _CACHED_MAX:
                self._quotas.clear()
            patterns = [one for one in self.quotas if fits(one, identity)]
            patterns.sort(key=lambda one: (one == identity, len(one)))
            found = {what: limit for one in patterns for what, limit in self.quotas[one].items()}
            self._quotas[identity] = found
        return found

    def as_data(self) -> list[Any]:
        """Return the policy as plain data. The default policy is an empty list."""
        rules = [list(rule) for rule in self.rules]
        tokens = [[digest, *token] for digest, token in self.tokens.items()]
        fields = [self.is_on, rules, tokens, self.quotas]
        return fields if any(fields) else []

    @classmethod
    def of(cls, data: list[Any]) -> Policy:
        """Build a policy from the result of `as_data`."""
        if not data:
            return cls()
        is_on, rules, tokens, quotas = data
        by_hash = {digest: Token(*token) for digest, *token in tokens}
        return cls(is_on, tuple(Rule(*rule) for rule in rules), by_hash, quotas)
