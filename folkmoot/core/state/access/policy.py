"""The access policy: rules, tokens and quotas, and what follows from them for one identity.

Pure: no I/O, no clock, no randomness. Part of the replicated state. `policy_commands.py` changes
it, and `authorizer.py` holds operations against it.

An IDENTITY is what a client has proved to be, "client/billing"; it is empty without TLS. A RULE
allows or denies an action to the identities that fit a pattern, on a name and all below it:
"orders" covers "orders" and "orders/7", but not "orders2". What no rule allows is denied, and a
rule that denies wins over all that allow, so their order does not matter.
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
"""In the place of an action: the operation concerns only its caller, or filters its answer."""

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
"""What a rule allows with each action. Answers to most commands tell what is there, so they
include "read".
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
"""What a rule denies with each."""

EVERYTHING = ""
"""As the name of a rule. "admin" on it is the right to operate the cluster."""
CLIENT, NODE = "client/", "node/"
"""How identities begin."""
LOCAL = "local"
"""The identity of the program in which a node is embedded. It has the files, so no rule binds it.
"""
QUOTAS = ("sessions", "resources", "bytes", "watches", "rate")
"""The quotas of every feature level. Error messages in old logs list exactly these."""
ALL_QUOTAS = (*QUOTAS, "leases")
"""The quotas from the level that introduced leases."""
_CACHED_MAX = 4096
"""Identities whose rights are kept ready."""


class Rule(NamedTuple):
    """One rule. `who` is an identity, or the beginning of some and a "*"."""

    who: str
    name: str
    action: str
    allows: bool

    def covers(self, name: str) -> bool:
        """Whether it is about the resource of that name."""
        return self.name in (EVERYTHING, name) or name.startswith(self.name + "/")


class Token(NamedTuple):
    """What is known of a token, beside its hash."""

    identity: str
    ends_at: int
    """Unix time in seconds."""


def fits(pattern: str, identity: str) -> bool:
    """Whether an identity is one of those that a pattern stands for."""
    return identity.startswith(pattern[:-1]) if pattern.endswith("*") else identity == pattern


class Rights:
    """What one identity may do, by name.

    In the order of names, rights change only at the BORDERS of its rules. So they are worked out
    once for each stretch between two, and a listing can jump over what it may not see.
    """

    def __init__(self, rules: Iterable[Rule]) -> None:
        self.rules = tuple(rules)
        denied = {one.action for one in self.rules if one.name == EVERYTHING and not one.allows}
        self.denies_everything = len(denied) == len(ACTIONS)
        names = {rule.name for rule in self.rules} - {EVERYTHING}
        ends = ("", "\0", "/", "0")  # "0" is the character behind "/"
        self._borders = sorted({name + end for name in names for end in ends})
        self._found: dict[int, Actions] = {}

    def on(self, name: str) -> Actions:
        """Return what may be done to the resource of that name."""
        stretch = bisect_right(self._borders, name)
        found = self._found.get(stretch)
        if found is None:
            rules = [rule for rule in self.rules if rule.covers(name)]
            allowed = Actions().union(*(ALLOWS[one.action] for one in rules if one.allows))
            found = allowed.difference(*(DENIES[one.action] for one in rules if not one.allows))
            self._found[stretch] = found
        return found

    def next_border(self, name: str) -> str | None:
        """Return the first name behind this one for which rights may differ, if any."""
        stretch = bisect_right(self._borders, name)
        return self._borders[stretch] if stretch < len(self._borders) else None


_ALL = Rule("*", EVERYTHING, "admin", allows=True)
_UNRESTRICTED = Rights([_ALL])


@lazy_attrs.frozen(eq=False)
class Policy:
    """All of it. A change makes a new one, so nothing that was worked out is ever out of date."""

    is_on: bool = False
    """Whether the rules hold. Tokens and quotas always do."""
    rules: tuple[Rule, ...] = ()
    tokens: Mapping[bytes, Token] = attrs.field(factory=dict, repr=False)
    """By their hashes."""
    quotas: Mapping[str, Mapping[str, int]] = attrs.field(factory=dict)
    """By pattern, and by what is limited: see ALL_QUOTAS."""
    is_active: bool = attrs.field(init=False)
    """Whether operations have to be looked at at all."""
    _rights: dict[str, Rights] = attrs.field(init=False, factory=dict, repr=False)
    _quotas: dict[str, Mapping[str, int]] = attrs.field(init=False, factory=dict, repr=False)

    @is_active.default
    def _is_active(self) -> bool:
        return self.is_on or bool(self.quotas)

    def rights_of(self, identity: str) -> Rights:
        """Return what an identity may do now."""
        if not self.is_on or identity == LOCAL:
            return _UNRESTRICTED
        found = self._rights.get(identity)
        if found is None:
            if len(self._rights) >= _CACHED_MAX:
                self._rights.clear()
            found = self._rights[identity] = self.by_rules(identity)
        return found

    def by_rules(self, identity: str) -> Rights:
        """Return what the rules say of an identity. A server may join unless one forbids it."""
        rules = [rule for rule in self.rules if fits(rule.who, identity)]
        return Rights([_ALL, *rules] if identity.startswith(NODE) else rules)

    def allows(self, identity: str, action: str, name: str = EVERYTHING) -> bool:
        """Whether an identity may do that to the resource of that name, or to the cluster."""
        return action in self.rights_of(identity).on(name)

    def check_token(self, token_hash: bytes) -> None:
        """Raise PermissionDenied for a token that was revoked. Empty: none was used."""
        if token_hash and token_hash not in self.tokens:
            raise PermissionDenied(
                "this client's token was revoked: an administrator makes a new one by "
                "`folkmoot token issue NAME`"
            )

    def shuts_out(self, identity: str) -> bool:
        """Whether an identity is denied everything on everything: it may not even connect."""
        return self.rights_of(identity).denies_everything

    def quota_of(self, identity: str) -> Mapping[str, int]:
        """Return the limits of an identity: each from the narrowest pattern that has one."""
        found = self._quotas.get(identity)
        if found is None:
            if len(self._quotas) >= _CACHED_MAX:
                self._quotas.clear()
            patterns = [one for one in self.quotas if fits(one, identity)]
            patterns.sort(key=lambda one: (one == identity, len(one)))
            found = {what: most for one in patterns for what, most in self.quotas[one].items()}
            self._quotas[identity] = found
        return found

    def as_data(self) -> list[Any]:
        """Return it as plain data, for `of`; empty where nothing was ever set."""
        rules = [list(rule) for rule in self.rules]
        tokens = [[digest, *token] for digest, token in self.tokens.items()]
        fields = [self.is_on, rules, tokens, self.quotas]
        return fields if any(fields) else []

    @classmethod
    def of(cls, data: list[Any]) -> Policy:
        """Make what `as_data` described."""
        if not data:
            return cls()
        is_on, rules, tokens, quotas = data
        by_hash = {digest: Token(*token) for digest, *token in tokens}
        return cls(is_on, tuple(Rule(*rule) for rule in rules), by_hash, quotas)
