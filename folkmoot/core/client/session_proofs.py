"""The file locks (*proofs*) that show local servers that a client's process is alive.

A client with `session_lifetime="process"` holds one for each session.
"""

from __future__ import annotations

from folkmoot.core.diagnostics import loggers
from folkmoot.core.protocol.client_frames import hash_secret
from folkmoot.core.session.effects import ClientSession
from folkmoot.system.process_proof import ProcessProof


class SessionProofs:
    """Holds the proofs by which servers on this host see that the client's process is alive.

    A proof is a file lock. If the server finds a session's proof, the session lasts as long as the
    process, instead of timing out. The servers keep the grants of an ended session until its proof
    is released.
    """

    def __init__(self, root: str) -> None:
        self._root = root
        self._session: ClientSession | None = None
        self._current: ProcessProof | None = None
        self._ended: list[ProcessProof] = []

    def follow(self, session: ClientSession) -> None:
        """If `session` is new, take the file lock that proves its process alive. Call this before
        the session is requested from a server.
        """
        if session is self._session:
            return
        self._end_current()
        self._session = session
        try:
            self._current = ProcessProof(self._root, hash_secret(session.secret))
        except OSError as error:
            loggers.client.warning(
                'session_lifetime="process" is not available in %s (%s): the session uses '
                "heartbeats, so a stalled process loses its locks",
                self._root,
                error,
            )

    def release_ended(self) -> None:
        """Release the proofs of ended sessions. Call this once no code relies on their grants."""
        while self._ended:
            self._ended.pop().release()

    def close(self) -> None:
        """Release all proofs."""
        self._end_current()
        self.release_ended()

    def _end_current(self) -> None:
        if self._current is not None:
            self._ended.append(self._current)
            self._current = None
