"""Holds back the feature level while an older release uses a `shared://` directory.

Pure: no I/O, no clock, no randomness.

Any client of such a directory may have to start its next server, so it must be able to open the
data. A client announces its highest level in HELLO. The log cannot store that, because the previous
release must still read it. After a restart, each open session therefore counts as an older one
until it has reconnected or ended.
"""

from __future__ import annotations

from collections.abc import Callable

from folkmoot.core.protocol.levels import PROGRAM, SERVING_LEVEL, level_of
from folkmoot.core.replica.local_member import LocalMember
from folkmoot.core.replica.serving.connection import ClientConnection
from folkmoot.core.replica.serving.connection_table import ConnectionTable
from folkmoot.core.types import SHARED_ORIGIN_PREFIX

_REMEDY = "upgrade or stop every process that uses the directory"
_UNUSED = (
    "no application of this release has the directory open: start one, or run "
    "`folkmoot upgrade finish`"
)


class SharedWorkers:
    """Tracks whether the clients of this server's directory support its feature level."""

    def __init__(self, local: LocalMember, table: ConnectionTable) -> None:
        self._member = local
        self._table = table
        self.are_present: Callable[[], bool] = lambda: True
        """Tells whether an application of this release has the directory open. Only a background
        server sets it, because whoever starts any other server chooses its release.
        """
        self._newest = local.multiplexer.directory.types.built_in_levels[PROGRAM]
        self._upgraded: set[int] = set()
        """The open sessions whose clients have announced the newest level, while it is inactive."""

    @property
    def is_pending(self) -> bool:
        """Whether this server is the only member, and serves below its newest level.

        Below `SERVING_LEVEL` it serves no client, so there is none to wait for.
        """
        level = level_of(self._member.multiplexer.levels, PROGRAM)
        return SERVING_LEVEL <= level < self._newest and self._member.is_alone

    def attached(self, connection: ClientConnection) -> None:
        """Note the level of a client that has opened or resumed its session."""
        if connection.level >= self._newest and self.is_pending:
            self._upgraded.add(connection.session_id)

    def ended(self, session_id: int) -> None:
        """Forget a session."""
        self._upgraded.discard(session_id)

    def obstacle(self) -> str:
        """Return why the newest level must wait for a client, with the remedy, or ""."""
        if not self.is_pending:
            return ""
        if older := self._older_client():
            return f"{older}: {_REMEDY}"
        # A command that only reads may be the server's only client. It must not lock out an
        # application of the previous release that is stopped, or is restarting.
        if not self.are_present():
            return _UNUSED
        return ""

    def _older_client(self) -> str:
        """Describe a client of the directory that may not support the newest level, if any."""
        for session in self._member.multiplexer.sessions:
            if session.origin.startswith(SHARED_ORIGIN_PREFIX) and session.id not in self._upgraded:
                is_known = session.id in self._table.by_session
                runs = "runs" if is_known else "is disconnected and may run"
                return (
                    f"{session.client_name[:40]!r} (session {session.id}) {runs} an older release"
                )
        # A client whose session has expired keeps its connection, and will open another.
        for connection in self._table.connections:
            is_older = connection.greeted and connection.level < self._newest
            if is_older and connection.origin.startswith(SHARED_ORIGIN_PREFIX):
                return "a client without a session runs an older release"
        return ""
