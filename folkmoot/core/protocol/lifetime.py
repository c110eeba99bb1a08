"""What clients and servers agree on about sessions that depend on their client's process.

Pure: no I/O, no clock, no randomness. `core/replica/process_watch.py` notices that such a process
has exited, and `core/state/sessions/silence.py` handles one that is stopped.
"""

from __future__ import annotations

from folkmoot.core.protocol.client_frames import hash_secret

SILENCE_LEVEL = 9
"""From this feature level, a session with heartbeats also ends with its process, and a session with
the process lifetime loses its memberships and its overdue grants when it falls silent.
"""
ABANDON_LEVEL = 10
"""The feature level from which a holder can give up a lock as if its session had expired."""
SILENCED = "folkmoot_silenced"
"""The event that tells a session that a resource has dropped its members for their silence."""


def proof_name(secret_hash: bytes, *, times_out: bool) -> bytes:
    """Return the name of a session's proof. The name tells the server which lifetime to give it."""
    return hash_secret(secret_hash) if times_out else secret_hash
