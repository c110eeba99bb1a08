"""Raft consensus, as a state machine that returns its effects as data.

Start with `Raft` in `node.py`. It takes messages, time and completed writes, and returns a `Ready`
(`effects.py`) that says what to store, send and apply. `election.py`, `follower.py` and `leader.py`
implement the roles.

A follower's acknowledgement waits until its write is durable, and a batch commits only when it is
durable on a majority. docs/internals/raft.md has the details.

Pure: no I/O, no clock, no randomness of its own.

May import the core's helper packages and `transport`.
"""

from __future__ import annotations

from folkmoot.core.diagnostics.trace import TraceEvent
from folkmoot.core.protocol.log_write import HardState, LogPoint, Write
from folkmoot.core.raft.effects import LogRead, ReadState, Ready
from folkmoot.core.raft.log import LogView
from folkmoot.core.raft.membership import Configuration
from folkmoot.core.raft.messages import (
    MESSAGE_TYPES,
    Append,
    AppendReply,
    Message,
    ReadIndexReply,
    ReadIndexRequest,
    TimeoutNow,
    VoteReply,
    VoteRequest,
    decode_message,
    encode_message,
    message_type,
)
from folkmoot.core.raft.node import Raft
from folkmoot.core.raft.state import Role

__all__ = [
    "MESSAGE_TYPES",
    "Append",
    "AppendReply",
    "Configuration",
    "HardState",
    "LogPoint",
    "LogRead",
    "LogView",
    "Message",
    "Raft",
    "ReadIndexReply",
    "ReadIndexRequest",
    "ReadState",
    "Ready",
    "Role",
    "TimeoutNow",
    "TraceEvent",
    "VoteReply",
    "VoteRequest",
    "Write",
    "decode_message",
    "encode_message",
    "message_type",
]
