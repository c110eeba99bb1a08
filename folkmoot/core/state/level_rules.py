"""The commands and settings that need a feature level.

Pure: no I/O, no clock, no randomness.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from folkmoot.core.protocol.levels import SETTING, Calls, checksums, forms, joined
from folkmoot.core.state.machine import LevelRule, Machine


class LevelRules:
    """The rules of a server's machines and of its directory."""

    def __init__(self, machines: Mapping[str, type[Machine]]) -> None:
        self._machines = machines
        self.by_command: dict[tuple[str, str], LevelRule] = {
            (type_name, name): rule
            for type_name, kind in machines.items()
            for name, operation in kind.commands.items()
            if (rule := getattr(operation.function, "folkmoot_level", None))
        }
        """By type name and command name. A setting's name has the prefix SETTING."""
        for type_name, kind in machines.items():
            for name in kind.folkmoot_setting_rules.keys() & kind.folkmoot_settings.keys():
                self.by_command[type_name, SETTING + name] = kind.folkmoot_setting_rules[name]
        self.recent_names = frozenset(
            name
            for (_, name), rule in self.by_command.items()
            if rule.feature or isinstance(rule.level, int)
        )
        """The commands that can need more than `AUTOMATIC_LEVEL`."""
        self._last: tuple[int, Calls, Calls] = 0, {}, {}

    def of_settings(self, type_name: str, names: Iterable[object]) -> list[LevelRule]:
        """Return the rules for creating a resource with these settings."""
        found = (self.by_command.get((type_name, f"{SETTING}{name}")) for name in names)
        return [rule for rule in found if rule is not None]

    def calls_at(self, level: int, calls: Calls) -> Calls:
        """Return `calls` without the commands that a higher level adds.

        A server can join only if it has every call in force, so listing them early would lock out
        the previous release.
        """
        if (level, calls) != self._last[:2]:  # a leader asks at every heartbeat
            found = dict(calls)
            for (type_name, name), rule in self.by_command.items():
                if type_name in found and isinstance(rule.level, int) and rule.level > level:
                    shape = self._machines[type_name].folkmoot_shapes[name]
                    added = {checksum for _, _, checksum in forms({name: shape})}
                    found[type_name] = joined(checksums(found[type_name]) - added)
            self._last = level, calls, found
        return self._last[2]
