"""Authentication, authorization and rate quotas on one server.

Pure: no I/O, no clock, no randomness.

The policy is replicated (core/state/access/policy.py), and a command is finally authorized when it
is applied. This module does the local part: it validates tokens, limits rates, authorizes admin
requests and keeps denied commands out of the log.

After a restart, a server knows only the rules in its last snapshot, which may allow too much. So
it answers no request that needs a right until it has caught up with the log once.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from folkmoot.core.diagnostics.audit import DENIED, Audited
from folkmoot.core.errors import (
    FolkmootError,
    LimitExceeded,
    Overloaded,
    PermissionDenied,
    Unavailable,
)
from folkmoot.core.protocol.batch import Group
from folkmoot.core.protocol.client_frames import DIRECTORY
from folkmoot.core.replica.local_member import LocalMember
from folkmoot.core.replica.routing import Counts
from folkmoot.core.replica.serving.admission import marked
from folkmoot.core.replica.serving.connection import ClientConnection
from folkmoot.core.replica.serving.connection_table import ConnectionTable
from folkmoot.core.state.access.authorizer import denied
from folkmoot.core.state.access.policy import ANYBODY, EVERYTHING, LOCAL, NODE, Policy
from folkmoot.core.state.access.policy_commands import token_id
from folkmoot.core.state.resources.directory import REFUSALS
from folkmoot.core.state.sessions.table import hash_secret

METRICS = "folkmoot/metrics"
"""The name on which "read" lets a client see the metrics."""
_OF_METRICS = ("metrics", "count_queues", "queues")
UNNAMED: Mapping[str, Sequence[object]] = {"broken_resources": [], "differing_resources": []}
"""What takes the place of the parts of a status that name resources."""
_OF_SERVERS = ("status", "history", "join")
"""All that a server's certificate may ask at the address for clients."""
_CERTIFICATE = 8
"""Where that stands among the arguments of `join`."""
_UNPROVED = (
    "this client has no certificate, and its token is missing, unknown, revoked or expired: an "
    "administrator can issue one with `folkmoot token issue NAME`"
)
EXCESS_PER_S = 2000
"""Commands and KiB that an identity may send beyond its rate. They take room in the log though they
are refused, or give something back; who sends more is disconnected.
"""
_BUCKETS_MAX = 100_000
_WORD_MAX = 64
"""Characters of an operation's name in the audit trail."""
_REASON_MAX = 300
"""Characters of an error in a marker."""


class AccessControl:
    """The access control of one server.

    - A connection that has said hello with a token is closed when that is revoked or ends.
    """

    def __init__(self, local: LocalMember, table: ConnectionTable, counts: Counts) -> None:
        self._local = local
        self._table = table
        self._counts = counts
        self.record: Callable[[Audited], None] | None = None
        """Takes what belongs into the audit trail; None: there is none."""
        self.is_current = False
        """Whether this server has had all committed entries applied, at some time since its start.
        """
        self._full_at: dict[str, float] = {}
        """By identity: when it will have a whole second's worth of operations to spend again."""
        self._excess_full_at: dict[str, float] = {}
        """The same for what it sends beyond that."""
        self._reviewed = self.policy
        self._review_at = math.inf
        """Unix time at which the first token ends that a connection has used."""

    @property
    def policy(self) -> Policy:
        """What this server has applied of it."""
        return self._local.multiplexer.sessions.policy

    def must_catch_up(self, connection: ClientConnection) -> bool:
        """Whether what a connection asks must wait until this server is known to be up to date."""
        return not self.is_current and connection.identity not in ("", LOCAL)

    def audit(self, event: str, connection: ClientConnection, /, **details: object) -> None:
        """Note what a connection has done, or was refused."""
        if event == DENIED:
            self._counts.access_denied += 1
        if self.record is not None:
            details = {"origin": connection.origin, "session": connection.session_id, **details}
            self.record(Audited(event, connection.identity, details))

    def applied(self, audited: list[Audited]) -> None:
        """Note what entries have done; they may have revoked tokens."""
        if self.record is not None:
            for one in audited:
                self.record(one)
        self.review()

    # tokens

    def identify(self, connection: ClientConnection, token: object) -> None:
        """Take a connection's HELLO. Raises why it is refused."""
        if connection.needs_token:
            self._take_token(connection, token)
        if self.policy.shuts_out(connection.identity):
            self.audit(DENIED, connection, operation="connect")
            raise self._refusal(_shut_out(connection.identity))

    def _take_token(self, connection: ClientConnection, token: object) -> None:
        digest = hash_secret(token.encode()) if type(token) is str else b""
        found = self.policy.tokens.get(digest)
        if found is None or found.ends_at <= self._unix_s():
            self.audit(DENIED, connection, operation="connect", token=token_id(digest))
            raise self._refusal(_UNPROVED)
        connection.identity, connection.token_hash = found.identity, digest
        self._review_at = min(self._review_at, found.ends_at)

    def review(self) -> None:
        """Close the connections that are shut out, or whose tokens were revoked or have ended."""
        policy, clients = self.policy, self._table
        now_s = self._unix_s()
        if policy is self._reviewed and now_s < self._review_at:
            return
        if policy.quotas != self._reviewed.quotas:
            self._full_at.clear()  # these debts are in seconds, at the old rates
        self._reviewed, self._review_at = policy, math.inf
        for connection in list(clients.connections):
            found = policy.tokens.get(connection.token_hash)
            if policy.shuts_out(connection.identity):
                clients.refuse(connection, self._refusal(_shut_out(connection.identity)))
            elif found is not None and found.ends_at > now_s:
                self._review_at = min(self._review_at, found.ends_at)
            elif connection.token_hash:
                clients.refuse(connection, PermissionDenied(_UNPROVED))

    def _refusal(self, why: str) -> FolkmootError:
        """Refuse a connection. A server that may not know the newest policy lets it try again."""
        raft, index = self._local.raft, self._local.multiplexer.index
        known = raft.commit_index if raft.is_leader_ready else raft.last_index
        if raft.leader is not None and index >= known:
            return PermissionDenied(why)
        return Unavailable(f"as far as this server knows, {why}")

    def _unix_s(self) -> float:
        return self._local.raft.state.unix_ms() / 1000

    # commands and reads

    def check_client(self, connection: ClientConnection) -> None:
        """Raise PermissionDenied for a server's certificate where a client's is needed."""
        if connection.identity.startswith(NODE):
            self.audit(DENIED, connection, operation="connect")
            raise PermissionDenied(
                f"{connection.identity} is a server's certificate: a program needs a client one, "
                "`folkmoot certs issue client NAME`"
            )

    def sift(self, connection: ClientConnection, group: Group, now: float) -> Group:
        """Return a client's frame with markers in the place of commands that it may not give."""
        directory, identity = self._local.multiplexer.directory, connection.identity
        operations = group.decoded
        markers: dict[int, list[object]] = {}
        too_fast = self.spend(connection, len(operations), now)
        if too_fast is not None:
            cost_s = (len(operations) + (len(group.payload) >> 10)) / EXCESS_PER_S
            if _spend(self._excess_full_at, identity, cost_s, now):
                raise Overloaded(f"{too_fast}, and do not go on sending meanwhile")
            marker: list[object] = [DIRECTORY, "deny", [str(too_fast), True]]
            markers = {at: marker for at, one in enumerate(operations) if not self._frees(one)}
        if self.policy.is_on:
            check = directory.authorizer.check
            for at, operation in enumerate(operations):
                try:
                    check(identity, operation)
                    if type(operation[0]) is int and operation[0] not in directory.resources:
                        markers |= _without_freight(at, operation)
                except PermissionDenied as error:
                    self._audit_denial(connection, operation[1], error)
                    markers[at] = [DIRECTORY, "deny", [str(error)[:_REASON_MAX], False]]
        return marked(group, markers) if markers else group

    def audit_commands(self, connection: ClientConnection, group: Group) -> None:
        """Note those commands of a frame that act on what others hold."""
        directory = self._local.multiplexer.directory
        for operation in group.decoded:
            if operation[1] not in directory.types.operating:
                continue
            reference, name = operation[:2]
            if type(reference) is int:
                found = directory.resources.get(reference)
                reference = ("", "") if found is None else (found.name, found.type_name)
            if directory.types.action_of(reference[1], name) == "admin":
                self.audit("admin", connection, operation=name, name=reference[0])

    def spend(self, connection: ClientConnection, count: int, now: float) -> LimitExceeded | None:
        """Count the operations of a frame against the client's rate; say why they are too many."""
        identity = connection.identity
        rate = self.policy.quota_of(identity).get("rate")
        wait_s = 0.0 if rate is None else _spend(self._full_at, identity, count / rate, now)
        if not wait_s:
            return None
        quota = f"{identity} has a quota of {rate} operations a second"
        return LimitExceeded(f"{quota}: try again in {wait_s + 0.01:.2f} s")

    def query(self, connection: ClientConnection, session: int, operation: list[Any]) -> object:
        """Answer a read as `Multiplexer.query` does, with the rights of a connection."""
        try:
            return self._local.multiplexer.query(session, operation, connection.identity)
        except PermissionDenied as error:
            self._audit_denial(connection, operation[1], error)
            raise

    def _frees(self, operation: list[Any]) -> bool:
        """Whether a command gives something back, which no rate keeps it from."""
        return self._local.multiplexer.directory.is_freeing(operation, may_come=True)

    def _audit_denial(
        self, connection: ClientConnection, name: str, error: PermissionDenied
    ) -> None:
        data = error.data if type(error.data) is dict else {}  # a machine may raise one, too
        what = {key: str(data[key]) for key in ("action", "name", "resource") if key in data}
        self.audit(DENIED, connection, operation=name[:_WORD_MAX], **what)

    # questions of operators

    def check_question(
        self, connection: ClientConnection, operation: str, action: str, arguments: list[object]
    ) -> None:
        """Raise PermissionDenied unless a connection may ask that. What needs "read" is about the
        name that is its first argument.
        """
        if operation not in _OF_SERVERS:
            self.check_client(connection)
        is_joining = operation == "join" and connection.identity.startswith(NODE)
        if is_joining and arguments[_CERTIFICATE:] != [connection.identity]:  # it may be retired
            self.audit(DENIED, connection, operation=operation)
            raise PermissionDenied(f"{connection.identity} may join under that name only")
        name = arguments[0] if action == "read" and arguments else EVERYTHING
        name = name if isinstance(name, str) else EVERYTHING
        name = METRICS if operation in _OF_METRICS else name
        if action != ANYBODY and not self.policy.allows(connection.identity, action, name):
            error = denied(connection.identity, action, name)
            self._audit_denial(connection, operation, error)
            raise error

    def censored(self, connection: ClientConnection, status: dict[str, Any]) -> dict[str, Any]:
        """Return a status without what it says of other clients' resources and sessions."""
        identity, state = connection.identity, self._local.multiplexer
        is_admin = self.policy.allows(identity, "admin") and not identity.startswith(NODE)
        if is_admin:
            return {**status, **UNNAMED} if self.must_catch_up(connection) else status
        return status | {
            "sessions": len(state.sessions.by_identity.get(identity, ())),
            "leases": len(state.sessions.leases.by_identity.get(identity, ())),
            "resources": state.directory.quotas.created[identity],
            "storage": status["storage"] | {"directory": ""},
            "broken": 0,
            "differing": 0,
            **UNNAMED,
        }


def _without_freight(at: int, operation: list[Any]) -> dict[int, list[object]]:
    """Keep out of the log the arguments of a command that needs no right, as it can only fail."""
    if operation[0] != DIRECTORY:
        return {at: [operation[0], "", []]}  # its resource is gone
    if operation[1] in REFUSALS:
        return {at: [DIRECTORY, "refuse", ["this command is the servers' own"]]}
    return {}


def _shut_out(identity: str) -> str:
    return f"{identity} is denied everything: `folkmoot access ls` shows by which rules"


def _spend(full_at: dict[str, float], identity: str, cost_s: float, now: float) -> float:
    """Take from an identity's bucket, which holds a second; return how long to wait instead.

    It is taken as a whole while anything is left, so nothing is too large for ever.
    """
    at = max(full_at.get(identity, now), now)
    if at > now + 1:
        return at - now - 1
    if len(full_at) >= _BUCKETS_MAX:
        full_at.clear()
    full_at[identity] = at + cost_s
    return 0.0
