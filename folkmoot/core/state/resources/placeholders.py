"""Keeps a watch that starts first from deciding a resource's settings.

Pure: no I/O, no clock, no randomness.

A *watch* here is any command that needs only the right to read. A built-in resource that a watch
without settings creates is a *placeholder*, and contains nothing but watches. The first command
that writes or names settings *adopts* it: the resource keeps its ID and its watches, and is
otherwise what that command would have created.

A command with settings runs on a *candidate*, which is a new machine that shares the placeholder's
watches. The candidate replaces the old machine only if the command succeeds.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import attrs

from folkmoot.core.protocol.codec_record import without_claim
from folkmoot.core.protocol.levels import PROGRAM, level_of
from folkmoot.core.state.machine import is_built_in

if TYPE_CHECKING:
    from folkmoot.core.state.access.quotas import Quotas
    from folkmoot.core.state.applying.context import EntryContext
    from folkmoot.core.state.resources.resource import Resource
    from folkmoot.core.state.resources.resource_types import ResourceTypes
    from folkmoot.core.state.sessions.table import SessionTable
    from folkmoot.core.state.snapshot_freeze import Changes

PLACEHOLDER_LEVEL = 8


class Placeholders:
    """Maintains `Resource.is_placeholder`."""

    def __init__(
        self, types: ResourceTypes, quotas: Quotas, sessions: SessionTable, changes: Changes
    ) -> None:
        self._types = types
        self._quotas = quotas
        self._sessions = sessions
        self._changes = changes

    @staticmethod
    def created(context: EntryContext, resource: Resource, command: str) -> None:
        """Mark a new resource if the command that creates it is a watch without settings."""
        resource.is_placeholder = (
            _only_watches(resource, command)
            and is_built_in(type(resource.machine))
            and level_of(context.levels, PROGRAM) >= PLACEHOLDER_LEVEL
        )

    def candidate(self, identity: str, resource: Resource, config: dict[str, Any]) -> Resource:
        """Return what an operation with these settings runs on: a candidate, or `resource`."""
        if not resource.is_placeholder:
            return resource
        config = without_claim(config)
        if not config or not self._may_create(identity, resource):
            return resource
        machine = self._types.try_machine(resource.type_name, config)
        machine.folkmoot_share_watches(resource.machine)
        machine.folkmoot_created(resource.id)
        return attrs.evolve(resource, config=config, machine=machine, is_placeholder=False)

    def applied(
        self, context: EntryContext, resource: Resource, candidate: Resource, command: str
    ) -> None:
        """Let a command that has succeeded on `candidate` adopt `resource`, if it qualifies."""
        if not resource.is_placeholder or _only_watches(candidate, command):
            return
        self._changes.touch_record(resource)
        context.enter(resource)
        resource.is_placeholder = False
        if self._may_create(context.identity, resource) and self._has_room(context.identity):
            self._quotas.remove(resource)
            resource.creator = context.creator
            self._quotas.add(resource)
        if candidate is not resource:
            resource.config, resource.machine = candidate.config, candidate.machine
            if resource.machine.has_record:
                context.folkmoot_track_record()
            resource.machine.folkmoot_adopted(context.for_machine())

    def _may_create(self, identity: str, resource: Resource) -> bool:
        return self._sessions.policy.allows(identity, "create", resource.name)

    def _has_room(self, identity: str) -> bool:
        """Whether an identity's quota allows another resource. If not, the watcher keeps paying."""
        limit = self._sessions.policy.quota_of(identity).get("resources")
        return limit is None or self._quotas.used(identity, "resources") < limit


def _only_watches(resource: Resource, command: str) -> bool:
    return not resource.config and resource.machine.folkmoot_actions.get(command) == "read"
