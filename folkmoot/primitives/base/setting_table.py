"""Declares the settings of a built-in primitive.

Pure: no I/O, no clock, no randomness.

The machine takes its validation rules and defaults from the table. `settings.py` converts between
a proxy's arguments and the stored settings, and `folkmoot configure` parses a value by its unit.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Annotated, Any, Literal, NamedTuple

from folkmoot.core.state.contract.signature import Between, Size


class Setting(NamedTuple):
    """One setting. Its range and default are in the stored unit."""

    allowed: Between | Size
    """The range of an integer, or the size of a string."""
    default: int | None = None
    unit: Literal["count", "bytes", "seconds"] = "count"
    """The unit of the argument. Seconds are stored as milliseconds, under the name `NAME_ms`."""
    is_fixed: bool = False
    """Whether `configure()` and `settings()` omit it."""

    def stored_name(self, argument: str) -> str:
        """Return the setting's name in the log and in snapshots."""
        return f"{argument}_ms" if self.unit == "seconds" else argument


class SettingTable(dict[str, Any]):
    """A machine's `configuration`, derived from its settings, which are given by argument name."""

    def __init__(self, **settings: Setting) -> None:
        self.by_argument = settings
        self._defaults: dict[str, int | None] = {}
        for argument, setting in settings.items():
            name = setting.stored_name(argument)
            kind = int if isinstance(setting.allowed, Between) else str
            self[name] = Annotated[kind, setting.allowed]
            self._defaults[name] = setting.default

    def with_defaults(self, config: Mapping[str, Any]) -> dict[str, Any]:
        """Return all stored settings. One that is omitted and has no default is None."""
        return {**self._defaults, **config}
