"""Settings that can change after a resource is created. `settings.py` is the client side.

Pure: no I/O, no clock, no randomness.

    commands   folkmoot_configure({name: value, or nil for the default}) -> all settings
               folkmoot_reset_settings() -> all settings
    queries    folkmoot_get_settings() -> all settings

The first overrides the arguments of proxies (core/state/resources/arguments.py), and the second
undoes that. Until a resource is configured, its snapshot has no settings.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Annotated, Any

from folkmoot.core.errors import BadCommand, ConfigError
from folkmoot.core.state.contract.signature import Count
from folkmoot.core.state.machine import (
    Context,
    Machine,
    QueryContext,
    command,
    operates,
    query,
)

Changes = Mapping[str, Any]
CHANGES_MAX = 16
_SETTINGS = "folkmoot.settings"


class ConfigurableMachine(Machine):
    """A mixin that adds the `folkmoot_configure` command. List it last among the base classes.

    A subclass implements `folkmoot_config`, `folkmoot_load_config` and `folkmoot_reconfigure`, and
    passes its stored state through `folkmoot_wrap` and `folkmoot_unwrap`. Once
    `folkmoot_is_configured` is set, it must never report itself idle, or the settings would be
    lost.
    """

    def __init_subclass__(cls) -> None:
        # `Machine` inherits commands and queries from the first base class only, so add this
        # mixin's explicitly.
        cls.commands = {**ConfigurableMachine.commands, **cls.commands}
        cls.queries = {**ConfigurableMachine.queries, **cls.queries}
        super().__init_subclass__()

    @command
    @operates
    def folkmoot_configure(
        self, context: Context, changes: Annotated[dict[str, int | None], Count(CHANGES_MAX)]
    ) -> dict[str, int]:
        """Apply the changes and return all settings. Arguments can no longer change them."""
        if changes:
            self.folkmoot_reconfigure(context, changes)
            context.folkmoot_override(*self.folkmoot_overridden_by(changes))
            self.folkmoot_is_configured = True
        return self.folkmoot_config()

    @command
    @operates
    def folkmoot_reset_settings(self, context: Context) -> dict[str, int]:
        """Return to the settings that the arguments ask for, and return them."""
        context.accept()
        if self.folkmoot_was_configured:
            config = type(self)(context.folkmoot_end_overrides()).folkmoot_config()
            self.folkmoot_impose(context, config)
            self.folkmoot_bind(context, config)
            self.folkmoot_is_configured = self.folkmoot_is_pinned = False
        return self.folkmoot_config()

    @query
    def folkmoot_get_settings(self, context: QueryContext) -> dict[str, int]:
        """Return the settings in effect."""
        return self.folkmoot_config()

    def folkmoot_reconfigure(self, context: Context, changes: Changes) -> None:
        """Validate the changes, accept the command, and pass the result to `folkmoot_impose`."""
        raise NotImplementedError(f"{type(self).__name__}.folkmoot_reconfigure")

    def folkmoot_impose(self, context: Context, config: Mapping[str, Any]) -> None:
        """Load an operator's settings, which also apply to the present holders and waiters."""
        self.folkmoot_load_config(config)

    def folkmoot_bind(self, context: Context, config: Mapping[str, Any]) -> None:
        """Use other settings for the following commands."""
        self.folkmoot_impose(context, config)

    def folkmoot_overridden_by(self, changes: Changes) -> Iterable[str]:
        """Return the settings that arguments may no longer change after these changes."""
        return changes

    def folkmoot_load_config(self, config: Mapping[str, int]) -> None:
        """Load settings that `folkmoot_config` returned, without changing the resource's data."""
        raise NotImplementedError(f"{type(self).__name__}.folkmoot_load_config")

    def folkmoot_validate(
        self, kind: Callable[[Changes], Machine], changes: Changes
    ) -> dict[str, int]:
        """Return all settings with `changes` applied, without changing this machine.

        Raise BadCommand if the machine constructor `kind` rejects them.
        """
        merged = {**self.folkmoot_config(), **changes}
        try:
            empty = kind({name: value for name, value in merged.items() if value is not None})
        except ConfigError as error:
            # A command's error text is replicated and must be the same in every release, so do not
            # reuse the constructor's message.
            raise BadCommand(
                f"invalid settings for a {self.type_name} that has {self.folkmoot_config()}: "
                "check their names and ranges"
            ) from error
        return empty.folkmoot_config()

    def folkmoot_wrap(self, state: list[Any]) -> list[Any]:
        """Append the settings to a state that is about to be stored, if they were configured."""
        if not self.folkmoot_is_configured:
            return state
        # Append the settings instead of wrapping the state in another list, because some states are
        # already nested as deeply as the codec allows.
        return [*state, {_SETTINGS: self.folkmoot_config()}]

    def folkmoot_unwrap(self, data: list[Any]) -> list[Any]:
        """Restore the settings that `folkmoot_wrap` added, and return the state."""
        *state, last = data
        if type(last) is not dict or _SETTINGS not in last:
            return data
        self.folkmoot_is_configured = True
        self.folkmoot_load_config(last[_SETTINGS])
        return state
