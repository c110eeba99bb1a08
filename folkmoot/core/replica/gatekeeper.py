"""What one server does about access: who a connection is, and what it may ask here.

Pure: no I/O, no clock, no randomness. Driven by `core/replica/clients.py`. The policy is replicated
(core/state/policy.py), and the last word on a command is said when it is applied. Here are the
parts that are each server's own: tokens, the rate of operations, questions of operators, and
keeping denied commands out of the log.

A SERVER THAT HAS JUST STARTED has the rules of its last snapshot, or none:

    1. a snapshot is made; then the rules are switched on; the server is started again
    2. it has not applied its log yet, and a client without any rights asks it for a backup

So it answers nothing that needs a right before it has once been known to be up to date.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from folkmoot.core.audit import DENIED, Audited
from folkmoot.core.batch import Group
from folkmoot.core.client_frames import DIRECTORY
from folkmoot.core.errors import FolkmootError, LimitExceeded, PermissionDenied, Unavailable
from folkmoot.core.replica.admission import marked
from folkmoot.core.replica.connection import ClientConnection
from folkmoot.core.state.authorizer import denied
from folkmoot.core.state.policy import ANYBODY, EVERYTHING, LOCAL, NODE, Policy
from folkmoot.core.state.sessions import hash_secret

if TYPE_CHECKING:
    from folkmoot.core.replica.replica import Replica

_OF_SERVERS = ("status", "join")
"""All that a server's certificate may ask at the address for clients."""
_BUCKETS_MAX = 100_000
_WORD_MAX = 64
"""Characters of an operation's name in the audit trail."""
_REASON_MAX = 300
"""Characters of an error in a marker."""


class Gatekeeper:
    """The access control of one server.

    - A connection that has said hello with a token is closed when that is revoked or ends.
    """

    def __init__(self, replica: Replica) -> None:
        self.record: Callable[[Audited], None] | None = None
        """Takes what belongs into the audit trail; None: there is none."""
        self.is_current = False
        """Whether this server has had all committed entries applied, at some time since its start.
        """
        self._replica = replica
        self._full_at: dict[str, float] = {}
        """By identity: when it will have a whole second's worth of operations to spend again."""
        self._reviewed = self.policy
        self._review_at = math.inf
        """Unix time at which the first token ends that a connection has used."""

    @property
    def policy(self) -> Policy:
        """What this server has applied of it."""
        return self._replica.multiplexer.sessions.policy

    def must_catch_up(self, connection: ClientConnection) -> bool:
        """Whether what a connection asks must wait until this server is known to be up to date."""
        return not self.is_current and connection.identity not in ("", LOCAL)

    def audit(self, event: str, connection: ClientConnection, /, **details: object) -> None:
        """Note what a connection has done, or was refused."""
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
        """Find out who a connection without a certificate is. Raises why it is refused."""
        digest = hash_secret(token.encode()) if type(token) is str else b""
        found = self.policy.tokens.get(digest)
        if found is None or found.ends_at <= self._unix_s():
            self.audit(DENIED, connection, operation="connect")
            raise self._no_token(is_certain=found is not None or not digest)
        connection.identity, connection.token_hash = found.identity, digest
        self._review_at = min(self._review_at, found.ends_at)

    def review(self) -> None:
        """Close the connections whose tokens were revoked, or have ended."""
        policy, clients = self.policy, self._replica.clients
        if self._review_at == math.inf:
            return
        now_s = self._unix_s()
        if policy is self._reviewed and now_s < self._review_at:
            return
        self._reviewed, self._review_at = policy, math.inf
        for connection in [one for one in clients.connections if one.token_hash]:
            found = policy.tokens.get(connection.token_hash)
            if found is None or found.ends_at <= now_s:
                clients.refuse(connection, self._no_token(is_certain=True))
            else:
                self._review_at = min(self._review_at, found.ends_at)

    def _no_token(self, *, is_certain: bool) -> FolkmootError:
        """Refuse a token. A server that may not have heard of it yet lets the client try again."""
        raft, index = self._replica.raft, self._replica.multiplexer.index
        known = raft.commit_index if raft.is_leader_ready else raft.last_index
        if is_certain or (raft.leader is not None and index >= known):
            return PermissionDenied(
                "this client has no certificate, and its token is missing, unknown, revoked or has "
                "ended: an administrator makes one by `folkmoot token issue NAME`"
            )
        return Unavailable("this server does not know the token, but it may be behind the others")

    def _unix_s(self) -> float:
        return self._replica.raft.state.unix_ms() / 1000

    # commands and reads

    def check_client(self, connection: ClientConnection) -> None:
        """Raise PermissionDenied for a server's certificate where a client's is needed."""
        if connection.identity.startswith(NODE):
            self.audit(DENIED, connection, operation="connect")
            raise PermissionDenied(
                f"{connection.identity} is a server's certificate: a program needs one of its own, "
                "`folkmoot certs issue client NAME`"
            )

    def sift(self, connection: ClientConnection, group: Group, now: float) -> Group:
        """Return a client's frame with markers in the place of commands that it may not give."""
        directory, identity = self._replica.multiplexer.directory, connection.identity
        operations = group.decoded
        markers: dict[int, list[object]] = {}
        too_fast = self.spend(connection, len(operations), now)
        if too_fast is not None:
            marker: list[object] = [DIRECTORY, "deny", [str(too_fast), True]]
            markers = {at: marker for at, one in enumerate(operations) if not self._frees(one)}
        if self.policy.is_on:
            check = directory.authorizer.check
            for at, operation in enumerate(operations):
                try:
                    check(identity, operation)
                except PermissionDenied as error:
                    self._audit_denial(connection, operation[1], error)
                    markers[at] = [DIRECTORY, "deny", [str(error)[:_REASON_MAX], False]]
        return marked(group, markers) if markers else group

    def audit_commands(self, connection: ClientConnection, group: Group) -> None:
        """Note those commands of a frame that act on what others hold."""
        directory = self._replica.multiplexer.directory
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
        """Count the operations of a frame against the client's rate; say why they are too many.

        A frame is taken as a whole while anything is left, so none is too large for ever.
        """
        identity = connection.identity
        rate = self.policy.quota_of(identity).get("rate")
        if rate is None:
            return None
        full_at = max(self._full_at.get(identity, now), now)
        if full_at >= now + 1:
            wait_s = full_at - now - 1 + 1 / rate
            return LimitExceeded(
                f"{identity} has a quota of {rate} operations a second: try again in {wait_s:.2f} s"
            )
        if len(self._full_at) >= _BUCKETS_MAX:
            self._full_at.clear()
        self._full_at[identity] = full_at + count / rate
        return None

    def query(self, connection: ClientConnection, session: int, operation: list[Any]) -> object:
        """Answer a read as `Multiplexer.query` does, with the rights of a connection."""
        try:
            return self._replica.multiplexer.query(session, operation, connection.identity)
        except PermissionDenied as error:
            self._audit_denial(connection, operation[1], error)
            raise

    def _frees(self, operation: list[Any]) -> bool:
        """Whether a command gives something back, which no rate keeps it from."""
        return self._replica.multiplexer.directory.is_freeing(operation, may_come=True)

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
        name = arguments[0] if action == "read" and arguments else EVERYTHING
        name = name if isinstance(name, str) else EVERYTHING
        if action != ANYBODY and not self.policy.allows(connection.identity, action, name):
            error = denied(connection.identity, action, name)
            self._audit_denial(connection, operation, error)
            raise error

    def censored(self, connection: ClientConnection, status: dict[str, Any]) -> dict[str, Any]:
        """Return a status without what it says of other clients' resources and sessions."""
        identity, state = connection.identity, self._replica.multiplexer
        is_admin = self.policy.allows(identity, "admin") and not identity.startswith(NODE)
        if is_admin:
            return status | {"broken_resources": []} if self.must_catch_up(connection) else status
        return status | {
            "sessions": len(state.sessions.by_identity.get(identity, ())),
            "resources": state.directory.quotas.created[identity],
            "broken": 0,
            "broken_resources": [],
        }
