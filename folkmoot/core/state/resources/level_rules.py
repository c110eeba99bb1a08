"""The commands and settings that need a feature level.

Pure: no I/O, no clock, no randomness.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from operator import itemgetter
from typing import Any

from folkmoot.core.protocol.levels import PROGRAM_LEVEL, SETTING, Calls, checksums, forms, joined
from folkmoot.core.state.machine import LevelRule, Machine

_REFERENCE, _NAME = itemgetter(0), itemgetter(1)


class LevelRules:
    """The feature levels that the commands and settings of a server's machines require."""

    def __init__(self, machines: Mapping[str, type[Machine]]) -> None:
        self._machines = machines
        self.by_command: dict[tuple[str, str], LevelRule] = {
            (type_name, name): rule
            for type_name, kind in machines.items()
            for name, operation in kind.commands.items()
            if (rule := getattr(operation.function, "folkmoot_level", None))
        }
        """The rules by (type name, command name). A setting's name has the prefix `SETTING`."""
        for type_name, kind in machines.items():
            for name in kind.folkmoot_setting_rules.keys() & kind.folkmoot_settings.keys():
                self.by_command[type_name, SETTING + name] = kind.folkmoot_setting_rules[name]
        self.features: dict[str, int] = {}
        """The lowest feature level that each named feature needs."""
        self._names_above: list[set[str]] = [set() for _ in range(PROGRAM_LEVEL + 1)]
        """For each feature level, the names of the commands that may need a higher level.

        A set includes "open" if some setting of a new resource needs a higher level.
        """
        for (_, name), rule in self.by_command.items():
            level = rule.level if isinstance(rule.level, int) else PROGRAM_LEVEL
            if rule.feature or isinstance(rule.level, int):
                for names in self._names_above[:level]:
                    names.add("open" if name.startswith(SETTING) else name)
            if rule.feature:
                self.features[rule.feature] = min(level, self.features.get(rule.feature, level))
        self._last: tuple[int, Calls, Calls] = 0, {}, {}

    def may_apply(self, operations: list[Any], in_force: int) -> bool:
        """Return whether any of these commands might need a feature level above `in_force`.

        This quick test ignores the commands' arguments, so True calls for a full check. False
        guarantees only that no command needs a level above both `in_force` and `AUTOMATIC_LEVEL`.
        """
        names = self._names_above[in_force]
        if not names.isdisjoint(map(_NAME, operations)):
            return True
        return "open" in names and list in map(type, map(_REFERENCE, operations))

    def settings_above(
        self, level: int, type_name: str, names: Iterable[str]
    ) -> dict[str, LevelRule]:
        """Return the rules of the settings in `names` that need a feature level above `level`."""
        found = ((name, self.by_command.get((type_name, f"{SETTING}{name}"))) for name in names)
        return {name: rule for name, rule in found if rule and rule.level_for(()) > level}

    def calls_at(self, level: int, calls: Calls) -> Calls:
        """Remove from `calls` the commands and settings added after the feature level `level`.

        `calls` holds checksums of signatures by machine type, and is not modified: the result is a
        copy. A server can join only if it supports every signature that the cluster lists, so
        listing newer ones early would lock out servers of the previous release.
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
