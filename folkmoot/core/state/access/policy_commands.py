"""The directory's operations that change or show the access policy, or end a session.

Pure: no I/O, no clock, no randomness.

All of them require the right to operate the cluster.

Revoking a right ends every session that may be using it on an open resource. This cancels the
session's watches, undelivered events and waits. The session ends early (`Session.early`): its locks
are released only once its client must have noticed. The client can continue in a new session with
its remaining rights.

Revoking a token ends the sessions that were opened with it, in the same way.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sized
from typing import TYPE_CHECKING, Annotated, Any

import attrs

from folkmoot.core.errors import BadCommand, ConditionFailed, LimitExceeded
from folkmoot.core.protocol.lease_scope import LEASE_LEVEL
from folkmoot.core.protocol.levels import PROGRAM, level_of
from folkmoot.core.state.access.policy import (
    ACTIONS,
    ALL_QUOTAS,
    CLIENT,
    QUOTAS,
    Policy,
    Rule,
    Token,
)
from folkmoot.core.state.contract.signature import INDEX_MAX, Between, Count, Size
from folkmoot.core.state.journal import EVICTED, REVOKED
from folkmoot.core.state.machine import Machine, command, frees, operates, query

if TYPE_CHECKING:
    from folkmoot.core.state.applying.context import EntryContext, ReadContext
    from folkmoot.core.state.sessions.table import Session, SessionTable

ENTRIES_MAX = 2000
"""The maximum number of rules, of tokens and of quota patterns. Every snapshot stores them all."""
TOKEN_ID_BYTES = 6
"""The length of the hash prefix that serves as a token's public ID."""
_LASTING = frozenset({"read", "lock", "consume"})
"""Rights that a session can still be using after its command has returned.

For example, the session may be watching a resource, or holding or waiting for a lock.
"""
_PATTERN = re.compile(r"(client|node)/([A-Za-z0-9][A-Za-z0-9._@-]{0,99}\*?|\*)")

Word = Annotated[str, Size(128)]
Name = Annotated[str, Size(512)]
Amount = Annotated[int, Between(-1, INDEX_MAX)]
"""A quota's limit, or -1 to remove the limit."""


class PolicyCommands(Machine):
    """The part of the directory that manages access control.

    - No change may take the "admin" right from the identity that makes it.

    All commands are accepted while the disk is almost full, so rights can always be revoked.
    """

    _sessions: SessionTable

    @command
    @frees
    @operates
    def set_rules(
        self,
        context: EntryContext,
        who: Word,
        name: Name,
        actions: Annotated[list[Word], Count(len(ACTIONS))],
        allows: bool | None,
    ) -> int:
        """Replace the rules for these actions, and return how many existed before.

        If `allows` is None, the rules are removed.
        """
        _check_pattern(who)
        _check_known(actions, ACTIONS, "action")
        policy, keys = self._sessions.policy, [(who, name, one) for one in dict.fromkeys(actions)]
        kept = [rule for rule in policy.rules if rule[:3] not in keys]
        rules = kept if allows is None else kept + [Rule(*key, allows) for key in keys]
        _check_count(rules, "rules")
        self._adopt(context, attrs.evolve(policy, rules=tuple(sorted(rules))))
        effect = "remove" if allows is None else "allow" if allows else "deny"
        if self._sessions.policy.rules != policy.rules:
            context.audit("rule", effect=effect, who=who, name=name, actions=list(actions))
        return len(policy.rules) - len(kept)

    @command
    @frees
    @operates
    def enforce_rules(self, context: EntryContext, is_on: bool) -> None:
        """Turn enforcement of the rules on or off."""
        self._adopt(context, attrs.evolve(self._sessions.policy, is_on=is_on))
        context.audit("authorization", on=is_on)

    @command
    @frees
    @operates
    def set_quota(
        self,
        context: EntryContext,
        who: Word,
        amounts: Annotated[dict[Word, Amount], Count(len(QUOTAS))],
    ) -> None:
        """Set limits that apply separately to each identity that matches a pattern."""
        _check_pattern(who)
        has_leases = level_of(context.levels, PROGRAM) >= LEASE_LEVEL
        _check_known(list(amounts), ALL_QUOTAS if has_leases else QUOTAS, "quota")
        if amounts.get("sessions") == 0 or amounts.get("rate") == 0:
            raise BadCommand("a quota of 0 sessions or operations: deny by a rule instead")
        policy = self._sessions.policy
        merged = {**policy.quotas.get(who, {}), **amounts}
        quotas = {**policy.quotas, who: {one: limit for one, limit in merged.items() if limit >= 0}}
        quotas = {pattern: quota for pattern, quota in quotas.items() if quota}
        _check_count(quotas, "quotas")
        self._adopt(context, attrs.evolve(policy, quotas=quotas))
        context.audit("quota", who=who, amounts=dict(amounts))

    @command
    @frees
    @operates
    def add_token(
        self,
        context: EntryContext,
        identity: Word,
        digest: Annotated[bytes, Size(32, 32)],
        ends_at: Annotated[int, Between(0, 1 << 36)],
    ) -> str:
        """Register the hash of a token that authenticates a client, and return the token's ID."""
        _check_pattern(identity)
        if not identity.startswith(CLIENT) or identity.endswith("*"):
            raise BadCommand(f"a token is for one client, and {identity!r} is none")
        policy = self._sessions.policy
        tokens = {**policy.tokens, digest: Token(identity, ends_at)}
        _check_count(tokens, "tokens")
        self._adopt(context, attrs.evolve(policy, tokens=tokens))
        context.audit("token issued", who=identity, id=token_id(digest))
        return token_id(digest)

    @command
    @frees
    @operates
    def revoke_tokens(self, context: EntryContext, which: Word) -> list[str]:
        """Revoke the token with this ID, or all tokens of this identity. Return their IDs."""
        policy = self._sessions.policy
        kept = {
            digest: token
            for digest, token in policy.tokens.items()
            if which not in (token.identity, token_id(digest))
        }
        ids = [token_id(digest) for digest in policy.tokens if digest not in kept]
        self._adopt(context, attrs.evolve(policy, tokens=kept))
        if ids:
            revoked = policy.tokens.keys() - kept.keys()
            context.revoke_later(
                (one for one in self._sessions if one.token_hash in revoked), REVOKED
            )
            context.audit("token revoked", ids=ids)
        return ids

    @command
    @frees
    @operates
    def end_session(self, context: EntryContext, session_id: int) -> bool:
        """End another session, and return whether it existed.

        The session's client may not learn of the end at once. Its locks are therefore released only
        when it can no longer rely on them, normally after its timeout (`Session.early`).
        """
        if session_id == context.session:
            raise BadCommand(f"session {session_id} is the one that asks: close it instead")
        session = self._sessions.get(session_id)
        if session is not None:
            context.audit("admin", operation="end_session", arguments=[session_id])
            context.revoke_later([session], EVICTED)
        return session is not None

    @query
    @operates
    def show_policy(self, context: ReadContext) -> dict[str, Any]:
        """Return the whole policy and the caller's identity."""
        policy = self._sessions.policy
        return {
            "you": context.identity,
            "on": policy.is_on,
            "rules": [list(rule) for rule in policy.rules],
            "tokens": [[token_id(digest), *token] for digest, token in policy.tokens.items()],
            "quotas": policy.quotas,
        }

    def _adopt(self, context: EntryContext, new: Policy) -> None:
        """Activate a new policy, and end sessions and leases that may be using a removed right.

        The change is rejected if the caller has no TLS identity, or would lose the "admin" right.
        """
        old, identity = self._sessions.policy, context.identity
        if not identity:
            raise BadCommand(
                "rules, tokens and quotas need TLS, by which clients prove who they are: give the "
                "servers certificates first (`folkmoot certs`)"
            )
        if not new.allows(identity, "admin"):
            raise ConditionFailed(
                f"{identity} could not change the rules any more after this: keep `admin` on '*' "
                "for it, or let another administrator do it"
            )
        self._sessions.policy = new
        if (new.is_on, new.rules) != (old.is_on, old.rules):
            tables: list[Mapping[str, Iterable[Session]]] = [
                self._sessions.by_identity,
                self._sessions.leases.by_identity,
            ]
            for who, sessions in (item for table in tables for item in sorted(table.items())):
                if old.rights_of(who).rules != new.rights_of(who).rules:
                    context.revoke_later(
                        (one for one in sessions if _uses_revoked_right(one, old, new)), REVOKED
                    )
            context.settle_later()


def token_id(digest: bytes) -> str:
    """Return the public ID of the token with this hash."""
    return digest[:TOKEN_ID_BYTES].hex()


def _uses_revoked_right(session: Session, old: Policy, new: Policy) -> bool:
    """Return whether a session may be using a right that the new policy removes."""
    before, after = old.rights_of(session.identity), new.rights_of(session.identity)
    for resource in session.opened.values():
        lost = (before.on(resource.name) - after.on(resource.name)) & _LASTING
        if lost and (
            "read" in lost or not lost.isdisjoint(resource.machine.folkmoot_actions.values())
        ):
            return True
    return False


def _check_pattern(who: str) -> None:
    if _PATTERN.fullmatch(who) is None:
        raise BadCommand(
            f"{who!r} names nobody: write client/NAME or node/NAME, with a * at the end for several"
        )


def _check_known(words: list[str], known: tuple[str, ...], what: str) -> None:
    for word in words:
        if word not in known:
            raise BadCommand(f"there is no {what} {word!r}: there are {', '.join(known)}")


def _check_count(entries: Sized, what: str) -> None:
    if len(entries) > ENTRIES_MAX:
        raise LimitExceeded(f"there may be {ENTRIES_MAX} {what}: remove some")
