"""Makes the arguments of a proxy, such as `permits=`, bind the calls of that proxy.

Pure: no I/O, no clock, no randomness.

A command that addresses its resource by name carries the proxy's arguments. They stay on record for
its session, so later commands that use the resource's ID carry them at no cost. A client names the
resource again when it calls through a proxy with other arguments.

Before a command runs, its arguments are merged into `Resource.config`:

- A *limit* replaces the stored value, if the command is one that limits apply to
  (`Machine.folkmoot_limited`). A command without the argument therefore gets the value that such a
  command last carried. The new value stays even if the machine then rejects the command.
- *Retention* belongs to all readers, so an argument only raises it. A machine can also decline
  one that would take something from a reader (`Machine.folkmoot_declined`).

The settings in effect are `Resource.config`, overridden by what `configure()` has set. A machine
learns of a change through `folkmoot_bind`, and can ask `Context.folkmoot_carries` whether a command
has a limit of its own.

Below `ARGUMENTS_LEVEL`, and for custom machines, the arguments that created a resource stay.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from folkmoot.core.errors import PermissionDenied
from folkmoot.core.protocol.arguments import (
    ARGUMENTS_LEVEL,
    RETENTION,
    TYPES_WITH_ARGUMENTS,
    limits_in,
)
from folkmoot.core.protocol.codec_record import without_claim
from folkmoot.core.protocol.levels import PROGRAM_LEVEL
from folkmoot.core.state.machine import is_built_in
from folkmoot.core.state.resources.session_limits import SessionLimits

if TYPE_CHECKING:
    from folkmoot.core.state.applying.context import EntryContext
    from folkmoot.core.state.machine import Context
    from folkmoot.core.state.resources.resource import Resource
    from folkmoot.core.state.resources.resource_types import ResourceTypes
    from folkmoot.core.state.sessions.table import SessionTable
    from folkmoot.core.state.snapshot_freeze import Changes

Config = Mapping[str, Any]


class Arguments:
    """Maintains `Resource.config`, `overrides`, `session_limits` and `is_contested`."""

    def __init__(self, types: ResourceTypes, sessions: SessionTable, changes: Changes) -> None:
        self._types = types
        self._sessions = sessions
        self._changes = changes

    def bind(self, context: EntryContext, resource: Resource, given: Config, command: str) -> None:
        """Give a resource the settings that a command's arguments ask for, before it runs.

        Raises PermissionDenied, or the CommandError with which the machine refuses the change.
        """
        if resource.is_placeholder:  # the command that adopts it brings the settings
            return
        config = self._allowed(context, resource, given, command)
        if config is not None:
            self._changes.touch_record(resource)
            context.enter(resource)
            self._change(context.for_machine(), resource, config)
            context.forget_effects()  # they are not the command's, which may yet be rejected

    def bind_draft(
        self, context: EntryContext, dry: Any, draft: Resource, given: Config, command: str
    ) -> None:
        """Like `bind`, for a transaction's scratch copy of a resource and its context `dry`."""
        config = self._allowed(context, draft, given, command)
        if config is not None:
            self._change(dry, draft, config)

    def would_change(self, resource: Resource, given: Config, command: str) -> bool:
        """Return whether `bind` could change the resource at the newest feature level."""
        if not _takes_arguments(resource):
            return False
        return self._merged(resource, given, command, PROGRAM_LEVEL) is not None

    def opened(
        self, context: EntryContext, resource: Resource, session: int, given: Config
    ) -> None:
        """Record the arguments of a session's command that has succeeded by name."""
        if is_binding(context, resource):
            self.record(resource, session, limits_in(given))
            context.enter(resource)

    def record(self, resource: Resource, session: int, limits: Config) -> None:
        """Replace the limits that a session's commands carry. Pass none when it leaves."""
        carried = resource.session_limits or SessionLimits()
        if carried.of(session) != limits:
            self._changes.touch_record(resource)
            carried.set(session, limits)
            resource.session_limits = carried or None
            resource.note_contest()

    def lower_retention(self, resource: Resource, given: Config, level: int) -> str | None:
        """Return a note about the retention in `given` that the resource has not taken."""
        differing = [
            name
            for name in RETENTION.intersection(given)
            if given[name] != resource.config.get(name)
        ]
        if not differing:
            return None
        stored, overrides = self._settings(resource, resource.config), self._overrides(resource)
        for name in resource.machine.folkmoot_declined(given, level):
            del stored[name]
        found = [
            f"{name} is {stored.get(name, 'not set')}, not {given[name]}"
            for name in sorted(differing)
            if name not in overrides and (name not in stored or given[name] < stored[name])
        ]
        return (
            f"{resource.type_name} {resource.name!r} exists: {'; '.join(found)}" if found else None
        )

    def override(self, context: EntryContext, names: tuple[str, ...]) -> None:
        """Keep the present values of these settings of the current resource from its arguments."""
        resource = context.resource
        if is_binding(context, resource):
            settings = resource.machine.folkmoot_config()
            overrides = self._overrides(resource) | {name: settings.get(name) for name in names}
            self._set_overrides(context, overrides)

    def end_overrides(self, context: EntryContext) -> dict[str, Any]:
        """Let arguments bind the current resource again, and return those on record."""
        self._set_overrides(context, {})
        return dict(context.resource.config)

    def _set_overrides(self, context: EntryContext, overrides: dict[str, Any]) -> None:
        resource = context.resource
        self._changes.touch_record(resource)
        resource.overrides = overrides or None
        context.enter(resource)

    def _allowed(
        self, context: EntryContext, resource: Resource, given: Config, command: str
    ) -> dict[str, Any] | None:
        """Return the configuration that the caller may give the resource, or None to keep it."""
        if not is_binding(context, resource):
            return None
        config = self._merged(resource, given, command, context.folkmoot_level)
        if config is None or self._sessions.policy.allows(
            context.identity, "create", resource.name
        ):
            return config
        overrides = self._overrides(resource)
        if self._settings(resource, config | overrides) != resource.machine.folkmoot_config():
            raise _denied(context.identity, resource, given)
        return None

    def _merged(
        self, resource: Resource, given: Config, command: str, level: int
    ) -> dict[str, Any] | None:
        """Return the configuration with a command's arguments, or None if they change nothing."""
        config = resource.config
        if command in resource.machine.folkmoot_limited:
            config = resource.config_with(limits_in(given))
        retention = [
            name for name in given if name in RETENTION and given[name] != config.get(name)
        ]
        if retention:
            stored = self._settings(resource, config)  # which lacks the settings that have no limit
            raised = (name for name in retention if name in stored and given[name] > stored[name])
            declined = resource.machine.folkmoot_declined(given, level)
            config = config | {name: given[name] for name in raised if name not in declined}
        return None if config == resource.config else config

    def _change(self, context: Context, resource: Resource, config: dict[str, Any]) -> None:
        overrides = self._overrides(resource)
        resource.machine.folkmoot_bind(context, self._settings(resource, config | overrides))
        if overrides:
            resource.machine.folkmoot_is_pinned = True
        resource.config, resource.overrides = config, overrides or None
        resource.note_contest()

    def _settings(self, resource: Resource, config: Config) -> dict[str, Any]:
        """Return a configuration with its defaults. None stands for a default."""
        chosen = {name: value for name, value in config.items() if value is not None}
        return self._types.try_machine(resource.type_name, chosen).folkmoot_config()

    def _overrides(self, resource: Resource) -> dict[str, Any]:
        """Return the settings that an operator has set. None stands for a default.

        Nothing recorded them below `ARGUMENTS_LEVEL`. They are then those that differ from the
        arguments or, if a configured resource has none such, all of them.
        """
        if resource.overrides is not None:
            return resource.overrides
        machine = resource.machine
        actual, stored = machine.folkmoot_config(), self._settings(resource, resource.config)
        names = sorted(actual.keys() | stored.keys())
        changed = {name: actual.get(name) for name in names if actual.get(name) != stored.get(name)}
        return changed or (actual if machine.folkmoot_was_configured else {})


def is_binding(context: EntryContext, resource: Resource) -> bool:
    """Return whether arguments bind a resource's calls, rather than only its creation."""
    return _takes_arguments(resource) and context.folkmoot_level >= ARGUMENTS_LEVEL


def carried_by(operation: list[Any], resource: Resource, session: int) -> Config:
    """Return the arguments that a session's operation carries to its resource."""
    if type(operation[0]) is list:
        return without_claim(operation[0][3])
    return resource.session_limits.of(session) if resource.session_limits else {}


def _takes_arguments(resource: Resource) -> bool:
    return resource.type_name in TYPES_WITH_ARGUMENTS and is_built_in(type(resource.machine))


def _denied(identity: str, resource: Resource, given: Config) -> PermissionDenied:
    name = resource.name
    return PermissionDenied(
        f"{identity or 'this client'} lacks the right 'create' on {name!r}, which it needs to "
        f"change the settings {resource.machine.folkmoot_config()} to {dict(given)}: pass the "
        f"stored values, or ask for `folkmoot access allow {identity} {name!r} create`",
        {"action": "create", "name": name},
    )
