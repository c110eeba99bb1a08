"""The file locks (*proofs*) that show local servers that a client's process is alive.

A client on `shared://` holds one for each session.
"""

from __future__ import annotations

from collections.abc import Iterator

from folkmoot.client.session.effects import ClientSession
from folkmoot.core.protocol.client_frames import hash_secret
from folkmoot.core.protocol.lifetime import proof_name
from folkmoot.runtime import loggers
from folkmoot.runtime.system.process_proof import ProcessProof


class SessionProofs:
    """Holds the proofs by which servers on this host see that the client's process is alive.

    A proof is a file lock. If the server finds a session's proof, the session ends with the
    process, and unless `times_out` is true, no sooner. The servers keep the grants of an ended
    session until its proof is released or its timeout, if it has one, has passed.
    """

    def __init__(self, root: str, *, times_out: bool) -> None:
        self._root, self._times_out = root, times_out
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
        name = proof_name(hash_secret(session.secret), times_out=self._times_out)
        try:
            self._current = ProcessProof(self._root, name)
        except OSError as error:
            loggers.client.warning(
                "cannot show the server of %s that this process is running (%s): the session "
                "depends on heartbeats alone, so a stalled process loses its locks",
                self._root,
                error,
            )

    def copies(self) -> Iterator[int]:
        """Yield new descriptors that keep the proofs alive in any process that has them open.

        The caller must close them. Raises OSError if one cannot be opened.
        """
        for proof in filter(None, [*self._ended, self._current]):
            yield from proof.copies()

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
