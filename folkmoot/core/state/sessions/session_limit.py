"""Decides which clients get a session when the session table is nearly full.

Pure: no I/O, no clock, no randomness.

The decisions affect replicated state. They follow from the sessions alone, so they are the same on
every server, and nothing here is stored.

A session can outlive its client by up to an hour. A client that repeatedly connects and disappears
could therefore fill the table and lock out all others. Two rules prevent that:

- A session is *unused* until its first command or keep-alive. When the table is full, an unused
  session is evicted to make room for a new one.
- The last quarter of the table is reserved for *origins* (client addresses) with few sessions. An
  origin with many sessions can then only replace its own unused sessions.

A used session is never evicted, because it may hold a lock. So that an administrator can still end
one, `RESERVED` extra sessions are available to tools that request them.
"""

from __future__ import annotations

from collections import Counter, defaultdict, deque
from collections.abc import Mapping

from folkmoot.core.state.sessions.session_state import Session

RESERVED = 8
MANY = 16
MANY_SHARE = 256
"""A client address with at least max(MANY, sessions_max // MANY_SHARE) sessions has "many".

Such an address cannot use the last quarter of the session table.
"""
_ALL = ""
"""The key for all origins together. It is also the origin of clients with an unknown address."""
_SMALL = 64


class Places:
    """Counts sessions by origin (client address), and finds never-used sessions to evict.

    - `_unused` lists the IDs of all unused sessions in order of opening, both by origin and under
      `_ALL`. It also has stale IDs, which are purged when they far outnumber the sessions.
    """

    def __init__(self, sessions: Mapping[int, Session], sessions_max: int) -> None:
        """`sessions` is the caller's table of live sessions, in ID order.

        The caller must update that table before it calls `taken` or `left`.
        """
        self._sessions = sessions
        self._sessions_max = sessions_max
        self._many = max(MANY, sessions_max // MANY_SHARE)
        self._origins: Counter[str] = Counter()
        self._unused: defaultdict[str, deque[int]] = defaultdict(deque)
        self._noted = 0

    def taken(self, session: Session) -> None:
        """Count a session that was added to the table."""
        self._origins[session.origin] += 1
        if self._noted > 2 * len(self._sessions) + _SMALL:
            self._unused.clear()
            self._noted = 0
            for living in self._sessions.values():
                self._note(living)
        else:
            self._note(session)

    def left(self, session: Session) -> None:
        """Stop counting a session that has ended."""
        self._origins[session.origin] -= 1
        if not self._origins[session.origin]:
            del self._origins[session.origin]

    @property
    def has_reserve(self) -> bool:
        """Whether there is room for an administrator's session."""
        return len(self._sessions) < self._sessions_max + RESERVED

    def lowest_limit(self) -> int:
        """Return the total number of sessions at which the busiest origin is refused another.

        Only warnings use this. So that they precede the refusal, an origin that is more than
        halfway to having many sessions is assumed to open all further ones.
        """
        busiest = max((n for origin, n in self._origins.items() if origin != _ALL), default=0)
        if 2 * busiest <= self._many:
            return self._sessions_max
        has_many_at = len(self._sessions) + self._many - busiest
        return min(max(has_many_at, self._sessions_max // 4 * 3), self._sessions_max)

    def refusal(self, origin: str) -> str | None:
        """Return why this origin cannot open another session, or None if it can."""
        count, most = len(self._sessions), self._sessions_max
        if count >= most:
            return f"there are {count} sessions, as many as sessions_max allows"
        if count < most // 4 * 3 or not self._has_many(origin):
            return None
        return (
            f"there are {count} sessions, {self._origins[origin]} of them from {origin}: the last "
            f"quarter of sessions_max, {most}, is for addresses with less than {self._many}"
        )

    def unused_for(self, origin: str) -> Session | None:
        """Return the oldest unused session that a new one from this origin may evict, if any."""
        ids = self._unused[origin if self._has_many(origin) else _ALL]
        while ids:
            session = self._sessions.get(ids[0])
            if session is not None and session.is_unused:
                return session
            ids.popleft()
        return None

    def _has_many(self, origin: str) -> bool:
        return origin != _ALL and self._origins[origin] >= self._many

    def _note(self, session: Session) -> None:
        if session.is_unused:
            self._noted += 1
            for origin in {session.origin, _ALL}:
                self._unused[origin].append(session.id)
