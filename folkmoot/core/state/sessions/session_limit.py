"""Places in the session table: who gets one while there are few.

Pure: no I/O, no clock, no randomness. Part of `core/state/sessions/table.py`. It decides what
entries do, so it is the same on every server; nothing of it is stored, as it follows from the
sessions.

Sessions live on when their clients go away, for up to an hour. So a client that only connects and
leaves, again and again, could fill the table, and no other client could take a lock. Therefore

- a session is UNUSED until its client is heard of again after it was opened, and an unused one ends
  for a newcomer where the table is full;
- the last quarter of the table is for ORIGINS (addresses that clients come from) that have few
  sessions. For one that has MANY the table is full before, and only its own unused sessions end
  for its newcomers.

A session that was used never gives way: it may hold a lock. So that an administrator can still
end one, RESERVED more sessions are available to the tools that request them (feature level 3).
"""

from __future__ import annotations

from collections import Counter, defaultdict, deque
from collections.abc import Mapping

from folkmoot.core.state.sessions.session_state import Session

RESERVED = 8
MANY = 16
MANY_SHARE = 256
"""An origin has many sessions if it has the first, and one in so many of `limits.sessions_max`."""
_ALL = ""
"""Stands for all origins; it is also that of clients whose origin is unknown."""
_SMALL = 64


class Places:
    """The places that the sessions of a table have taken.

    - `_unused` has the ids of all unused sessions, by origin and under `_ALL`, in the order of
      opening, beside some that were used since or have ended: never many more than there are
      sessions.
    """

    def __init__(self, sessions: Mapping[int, Session], sessions_max: int) -> None:
        """`sessions` is the table, in order of id; it changes before this is told."""
        self._sessions = sessions
        self._sessions_max = sessions_max
        self._many = max(MANY, sessions_max // MANY_SHARE)
        self._origins: Counter[str] = Counter()
        self._unused: defaultdict[str, deque[int]] = defaultdict(deque)
        self._noted = 0

    def taken(self, session: Session) -> None:
        """A session is in the table."""
        self._origins[session.origin] += 1
        if self._noted > 2 * len(self._sessions) + _SMALL:
            self._unused.clear()
            self._noted = 0
            for living in self._sessions.values():
                self._note(living)
        else:
            self._note(session)

    def left(self, session: Session) -> None:
        """A session has ended."""
        self._origins[session.origin] -= 1
        if not self._origins[session.origin]:
            del self._origins[session.origin]

    @property
    def has_reserve(self) -> bool:
        """Whether there is room for an administrator's session."""
        return len(self._sessions) < self._sessions_max + RESERVED

    def refusal(self, origin: str) -> str | None:
        """Say why there is no place for a further session of this origin; None: there is."""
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
        """Return the session that gives way to one of this origin, if any does."""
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
