"""Reports a resource's actual settings, which can differ from those that a caller passed.

A difference is not an error, because `folkmoot configure` must not break running callers.
"""

from collections.abc import Awaitable
from typing import Any, TypeVar

import folkmoot
from folkmoot.gateway.problems import Problem
from folkmoot.gateway.schemas import EffectiveSettings
from folkmoot.runtime import loggers

T = TypeVar("T")
_Resource = folkmoot.Semaphore | folkmoot.RateLimiter | folkmoot.Topic[Any]

logger = loggers.gateway

_READ_S = 0.5
_LOGGED_MAX = 1024


class SettingsReporter:
    """Reads a resource's settings for responses, and warns if a caller's retention is not used.

    It warns once per resource, for at most `_LOGGED_MAX` resources.
    """

    def __init__(self) -> None:
        self._logged: set[str] = set()

    async def after(
        self, acquisition: Awaitable[T], resource: _Resource, **retention: float | None
    ) -> tuple[T, EffectiveSettings]:
        """Await `acquisition`, and return its result with the resource's actual settings.

        The settings are None if they cannot be read. If `acquisition` raises a Problem with a
        status below 500, they are added to that problem's document.
        """
        try:
            result = await acquisition
        except Problem as problem:
            if problem.status < 500:
                problem.document["settings"] = await self._read(resource, retention)
            raise
        return result, await self._read(resource, retention)

    async def _read(
        self, resource: _Resource, requested: dict[str, float | None]
    ) -> EffectiveSettings:
        try:
            actual = await resource.settings(consistency="sequential", timeout=_READ_S)
        except folkmoot.FolkmootError:
            return None  # the operation's own result must still reach the caller
        ignored = {key: one for key, one in requested.items() if one not in (None, actual[key])}
        if ignored and resource.name not in self._logged and len(self._logged) < _LOGGED_MAX:
            self._logged.add(resource.name)
            text = "%r has %s, so a caller's %s is ignored: change it with `folkmoot configure`"
            logger.warning(text, resource.name, actual, ignored)
        return actual
