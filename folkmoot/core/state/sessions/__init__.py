"""Replicated client sessions, which make commands exactly-once and own grants and events.

Pure: no I/O, no clock, no randomness.

A `Session` stores its last sequence number, and the results and events that its client has not
acknowledged. Any server can therefore answer a repeated command or resume event delivery. The
leader decides when a silent session expires, but only applying the log ends one.
docs/internals/sessions.md describes the protocol.

Reading order:

- `session_state.py`: one session, and its record in a snapshot.
- `table.py`: all sessions, their expiry, and the entries that open, renew and end them.
- `events.py`: a session's queue of unacknowledged events.
- `session_end.py`: notifying the resources of an ended session, over several batches if necessary.
- `session_limit.py`: which clients get a session when the table is nearly full.
- `provisional.py` and `deadlock.py`: the claims that sessions wait for, and cycles among them.
"""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from folkmoot.core.state.sessions.table import (
        CLIENT_NAME_MAX,
        PROCESS_LEVEL,
        Ended,
        Kept,
        Opened,
        Results,
        Session,
        SessionTable,
        decode_keep_alive,
        decode_open,
        decode_restored,
        decode_session_id,
        encode_close,
        encode_expire,
        encode_keep_alive,
        encode_open,
        encode_process_exit,
        encode_restored,
        hash_secret,
    )

__all__ = [
    "CLIENT_NAME_MAX",
    "PROCESS_LEVEL",
    "Ended",
    "Kept",
    "Opened",
    "Results",
    "Session",
    "SessionTable",
    "decode_keep_alive",
    "decode_open",
    "decode_restored",
    "decode_session_id",
    "encode_close",
    "encode_expire",
    "encode_keep_alive",
    "encode_open",
    "encode_process_exit",
    "encode_restored",
    "hash_secret",
]


def __getattr__(name: str) -> object:
    """Re-export the names of `table.py` lazily, because its own imports need this package."""
    if name not in __all__:
        raise AttributeError(name)
    from folkmoot.core.state.sessions import table

    return getattr(table, name)
