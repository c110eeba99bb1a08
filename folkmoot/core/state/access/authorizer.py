"""Decides whether an identity may perform an operation.

Pure: no I/O, no clock, no randomness.

The authorizer checks one decoded operation at a time, so transactions need no special handling. It
runs at three points:

- Before a command is proposed, to keep denied commands out of the log
  (core/replica/serving/access_control.py).
- When a command is applied, using the rules as of that entry (`Directory.admit`).
- When a query is answered (`Multiplexer.query`).

`EventOutbox` checks each event against the same policy. A denial does not reveal whether a name
exists to a client without rights on it, nor does it reveal the name behind a resource ID.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from folkmoot.core.errors import PermissionDenied
from folkmoot.core.protocol.client_frames import DIRECTORY
from folkmoot.core.protocol.joint_fence import grants_in
from folkmoot.core.state.access.policy import ANYBODY, EVERYTHING

if TYPE_CHECKING:
    from folkmoot.core.state.access.resource_lookup import ResourceLookup
    from folkmoot.core.state.resources.resource import Resource
    from folkmoot.core.state.sessions.table import SessionTable

_REMEMBERED_MAX = 50_000
_NAME_MAX = 512
"""The most characters of a resource name that a denial quotes."""


class Authorizer:
    """Checks operations against the access rules.

    - `_allowed` contains only operations that `_policy` allows. Caching by resource ID is safe
      because IDs are never reused.
    """

    def __init__(self, directory: ResourceLookup, sessions: SessionTable) -> None:
        self._directory = directory
        self._sessions = sessions
        self._policy = sessions.policy
        self._allowed: set[tuple[str, int, str]] = set()
        """A cache of recently allowed (identity, resource ID, operation name) triples."""

    def check(self, identity: str, operation: list[Any], may_create: bool = False) -> None:
        """Raise PermissionDenied unless the identity may perform the operation.

        The operation's arguments need not be valid. With `may_create`, naming a resource that does
        not exist also requires the right to create it.
        """
        if self._policy is not self._sessions.policy:
            self._policy, self._allowed = self._sessions.policy, set()
        reference, name = operation[0], operation[1]
        if type(reference) is list:
            action = self._directory.types.action_of(reference[1], name)
            self._check_name(identity, action, reference[0], may_create)
        elif (identity, reference, name) not in self._allowed:
            if reference == DIRECTORY:
                self._check_directory(identity, name, operation[2], may_create)
            else:
                self._check_id(identity, reference, name)
        if len(operation) == 4:  # a fence reveals whether its lock is held
            for resource_id, _ in grants_in(operation[3]):
                self._check_resource(identity, "read", self._directory.resources.get(resource_id))

    def _check_id(self, identity: str, resource_id: int, name: str) -> None:
        resource = self._directory.resources.get(resource_id)
        action = None if resource is None else resource.machine.folkmoot_actions.get(name)
        self._check_resource(identity, action, resource)
        if action is not None:
            if len(self._allowed) >= _REMEMBERED_MAX:
                self._allowed.clear()
            self._allowed.add((identity, resource_id, name))

    def _check_directory(self, identity: str, name: str, args: list[Any], may_create: bool) -> None:
        """Check the right to run an operation of the resource directory, such as `open`.

        An operation on one resource takes that resource's name or ID as its first argument. Any
        other operation requires "admin", unless it is marked `@for_anybody`.
        """
        action, first = (
            self._directory.folkmoot_actions.get(name, "admin"),
            args[0] if args else None,
        )
        if action == ANYBODY:
            return
        if action in ("read", "create") and type(first) is str:
            self._check_name(identity, None, first, may_create)
        elif action in ("delete", "write") and type(first) is int:
            self._check_resource(identity, action, self._directory.resources.get(first))
        elif not self._policy.allows(identity, "admin"):
            raise denied(identity, "admin", EVERYTHING)

    def _check_name(self, identity: str, action: str | None, name: str, may_create: bool) -> None:
        """Check an action on a resource name.

        `action` is None for a mere lookup or an unknown operation. Any right on the name then
        suffices. With `may_create`, a name that does not exist also requires the "create" right.
        """
        rights = self._policy.rights_of(identity).on(name)
        if not rights or (action is not None and action not in rights):
            raise denied(identity, action or "read", name)
        if may_create and "create" not in rights and self._directory.named(name) is None:
            raise denied(identity, "create", name)

    def _check_resource(self, identity: str, action: str | None, resource: Resource | None) -> None:
        """Check an action on a resource given by ID.

        A resource that does not exist passes this check. The operation then fails when it runs.
        """
        if resource is None:
            return
        if not self._policy.rights_of(identity).on(resource.name):
            text = f"{_display_name(identity)} has no rights on resource {resource.id}"
            raise PermissionDenied(text, {"resource": resource.id})
        self._check_name(identity, action, resource.name, may_create=False)


def denied(identity: str, action: str, name: str) -> PermissionDenied:
    """Return the error for a missing right, with advice on how the client can obtain it."""
    name = name[:_NAME_MAX] or "*"
    absent = ", which does not exist" if action == "create" else ""
    remedy = f"an administrator gives it by `folkmoot access allow {identity} {name!r} {action}`"
    return PermissionDenied(
        f"{_display_name(identity)} lacks the right {action!r} on {name!r}{absent}: "
        f"{remedy if identity else 'this cluster has access rules, so its servers need TLS'}",
        {"action": action, "name": name},
    )


def _display_name(identity: str) -> str:
    return identity or "a client without TLS"
