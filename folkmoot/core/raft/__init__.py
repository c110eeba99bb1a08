"""Consensus: one Raft log, as a state machine with effects as data.

Pure: no I/O, no clock, no randomness of its own.

Start with `node.py` (what drives what), then follow the question: `queries`, `election`,
`follower`, `leader`, `replication`, `follower_progress`, `heartbeat_rounds`, `reads`, `transfer`,
`quorum`, `membership`, `log`, `effects`, `messages`.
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
