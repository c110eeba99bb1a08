"""The settings of a `Map`, which limit its history."""

from __future__ import annotations

from typing import Unpack

from folkmoot.core.errors import (
    ConfigError,
    UsageError,
)
from folkmoot.core.types import Duration
from folkmoot.primitives.base.direct_marks import direct
from folkmoot.primitives.base.options import (
    ReadOptions,
)
from folkmoot.primitives.base.settings import Configurable, to_stored
from folkmoot.primitives.maps.history_machine import HISTORY_TYPES
from folkmoot.primitives.maps.map_machine import (
    MapMachine,
)


def creation_config(history: int | None, history_bytes: int | None) -> dict[str, int]:
    """Validate and return the history settings with which to create a map.

    `history=0` is the default and is left out, so that it also works on clusters that do not
    support histories. Raises ConfigError for an invalid value, or for `history_bytes` without
    `history`.
    """
    if history is history_bytes is None:
        return {}
    config = to_stored(MapMachine, history=history, history_bytes=history_bytes)
    if history is None:
        raise ConfigError(
            f"history_bytes={history_bytes} only limits a map's history: pass history=N too"
        )
    return {name: value for name, value in config.items() if value}


class MapSettings(Configurable):
    """The methods that `Map` inherits for reading and changing its settings."""

    async def configure(
        self,
        *,
        history: int | None = None,
        history_bytes: int | None = None,
        timeout: Duration | None = None,
    ) -> None:
        """Set the history limits of a map or sorted map, whatever the arguments of its clients.

        Changes beyond the new limits are dropped, oldest first. Omitted settings stay as they are.

        A new history starts empty. It can hold up to 1,000,000 changes and 64 MiB. A change takes
        its key, its old and new values, and about 20 bytes.

        The history counts towards quotas, and is part of backups but not of exports. A map with a
        history is never removed as idle. Each log compaction copies the history, which pauses a
        server for about 0.1 s at 64 MiB.

        `history_bytes` alone is an error, unless the map already has a history. `settings()`
        returns both limits.

        Args:
            history: Number of recent changes to retain. 0 turns the history off.
            history_bytes: Maximum total size of those changes, with their old and new values.
            timeout: Seconds to wait for the response. `None` uses `client.operation_timeout_s`.
        """
        self._check_has_settings()
        await self._configure(MapMachine, timeout, history=history, history_bytes=history_bytes)

    async def reset_settings(self, *, timeout: Duration | None = None) -> None:
        """Undo `configure()`, so that the arguments of each caller apply again.

        Args:
            timeout: Seconds to wait for the response. `None` uses `client.operation_timeout_s`.
        """
        self._check_has_settings()
        await super().reset_settings(timeout=timeout)

    @direct
    async def settings(self, **options: Unpack[ReadOptions]) -> dict[str, int]:
        """Return `history` and `history_bytes`, as keyword arguments for `configure()`."""
        self._check_has_settings()
        return await self._read_settings(MapMachine, options)

    def _check_has_settings(self) -> None:
        if self._resource.type_name not in HISTORY_TYPES:
            raise UsageError(f"{self!r} has no settings: for a history, use a map or a sorted map")
