"""Two releases of one machine, for upgrades under faults: see `checks/releases.py`.

The cluster is founded with the old one. The nemesis upgrades servers one by one, and rolls some
back; a server that stops because the log is too new for it is upgraded, as its error asks.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from folkmoot.core.state.machine import Context, Machine, command


class Till(Machine):
    """Adds up what was sold."""

    type_name = "till"

    def __init__(self, config: Mapping[str, Any]) -> None:
        super().__init__(config)
        self.total = 0

    @command
    def sell(self, context: Context) -> int:
        """Add one sale to the total, and return its price."""
        context.accept()
        self.total += self._price(context)
        return self._price(context)

    def _price(self, context: Context) -> int:
        return 1

    def snapshot(self) -> Any:
        return self.total

    def restore(self, data: Any) -> None:
        self.total = data


class NewTill(Till):
    """The new release of `Till`, which changes the result of `sell` and adds `refund`."""

    type_version = 2

    def _price(self, context: Context) -> int:
        return 2 if context.version >= 2 else 1

    @command
    def refund(self, context: Context) -> None:
        context.accept()
        self.total -= 1
