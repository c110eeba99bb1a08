"""The limits, such as `permits=`, that each session's commands carry to one resource.

Pure: no I/O, no clock, no randomness. `arguments.py` applies them.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

_Limits = tuple[tuple[str, Any], ...]


class SessionLimits:
    """The limits of a resource's sessions, by session ID."""

    __slots__ = ("_by_session", "_sessions")

    def __init__(self) -> None:
        self._by_session: dict[int, _Limits] = {}
        self._sessions: dict[_Limits, int] = {}

    def __bool__(self) -> bool:
        return bool(self._by_session)

    def of(self, session: int) -> dict[str, Any]:
        """Return a session's limits."""
        return dict(self._by_session.get(session, ()))

    def distinct(self) -> list[dict[str, Any]]:
        """Return each set of limits once, however many sessions carry it."""
        return [dict(limits) for limits in self._sessions]

    def set(self, session: int, limits: Mapping[str, Any]) -> None:
        """Replace a session's limits. Empty limits remove the session."""
        if before := self._by_session.pop(session, None):
            self._sessions[before] -= 1
            if not self._sessions[before]:
                del self._sessions[before]
        if limits:
            carried = self._by_session[session] = tuple(sorted(limits.items()))
            self._sessions[carried] = self._sessions.get(carried, 0) + 1

    def snapshot(self) -> list[object]:
        """Return the limits as plain data."""
        return [[session, self.of(session)] for session in sorted(self._by_session)]
