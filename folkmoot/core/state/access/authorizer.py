"""The one place that decides whether an identity may do an operation.

Pure: no I/O, no clock, no randomness. It sees decoded operations one by one, so those of a
transaction are no special case. It is asked

    when a command is proposed    serving/access_control.py    what is denied stays out of the log
    when it is applied            core/state/applying/commands.py       by the rules as of that very
    entry when a read is answered       core/state/multiplexer.py

and `EntryContext.publish` asks the same policy for each event. A denial is the same whether the
resource exists or not, and tells no name that the client has not said itself.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from folkmoot.core.errors import PermissionDenied
from folkmoot.core.protocol.client_frames import DIRECTORY
from folkmoot.core.state.access.policy import ANYBODY, EVERYTHING

if TYPE_CHECKING:
    from folkmoot.core.state.access.resource_lookup import ResourceLookup
    from folkmoot.core.state.resources.resource import Resource
    from folkmoot.core.state.sessions.table import SessionTable

_REMEMBERED_MAX = 50_000
_NAME_MAX = 512
"""Characters of a name in a denial."""


class Authorizer:
    """Holds operations against the rules.

    - `_allowed` has only what `_policy` allows; ids of resources are never used again.
    """

    def __init__(self, directory: ResourceLookup, sessions: SessionTable) -> None:
        self._directory = directory
        self._sessions = sessions
        self._policy = sessions.policy
        self._allowed: set[tuple[str, int, str]] = set()
        """Identity, resource and operation of what was allowed lately."""

    def check(self, identity: str, operation: list[Any], may_create: bool = False) -> None:
        """Raise PermissionDenied unless the identity may do it. Its arguments may be anything.

        `may_create`: it is a command that is applied now, and makes its resource if there is none.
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
        if len(operation) == 4:  # whether a fence holds tells something of its lock
            self._check_resource(identity, "read", self._directory.resources.get(operation[3][0]))

    def _check_id(self, identity: str, resource_id: int, name: str) -> None:
        resource = self._directory.resources.get(resource_id)
        action = None if resource is None else resource.machine.folkmoot_actions.get(name)
        self._check_resource(identity, action, resource)
        if action is not None:
            if len(self._allowed) >= _REMEMBERED_MAX:
                self._allowed.clear()
            self._allowed.add((identity, resource_id, name))

    def _check_directory(self, identity: str, name: str, args: list[Any], may_create: bool) -> None:
        """Most operations of the directory are about their first argument: a name, or an id."""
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
        """`action` is None where nothing is done to the resource: it is only looked up, or the
        operation is unknown. Then any right will do.
        """
        rights = self._policy.rights_of(identity).on(name)
        if not rights or (action is not None and action not in rights):
            raise denied(identity, action or "read", name)
        if may_create and "create" not in rights and self._directory.named(name) is None:
            raise denied(identity, "create", name)

    def _check_resource(self, identity: str, action: str | None, resource: Resource | None) -> None:
        """Check what is named by id. One that is gone is answered as deleted."""
        if resource is None:
            return
        if not self._policy.rights_of(identity).on(resource.name):
            text = f"{_called(identity)} has no rights on resource {resource.id}"
            raise PermissionDenied(text, {"resource": resource.id})
        self._check_name(identity, action, resource.name, may_create=False)


def denied(identity: str, action: str, name: str) -> PermissionDenied:
    """Say that an identity lacks a right, and how it can be given."""
    name = name[:_NAME_MAX] or "*"
    absent = ", which does not exist" if action == "create" else ""
    remedy = f"an administrator gives it by `folkmoot access allow {identity} {name!r} {action}`"
    return PermissionDenied(
        f"{_called(identity)} lacks the right {action!r} on {name!r}{absent}: "
        f"{remedy if identity else 'this cluster has access rules, so its servers need TLS'}",
        {"action": action, "name": name},
    )


def _called(identity: str) -> str:
    return identity or "a client without TLS"
