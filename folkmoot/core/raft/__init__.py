"""Raft consensus, as a state machine that returns its effects as data.

`Raft` is one server's consensus module. A *driver*, which is the server's main loop or the
simulator, gives it messages, proposals, the time and completed disk writes. It returns a `Ready`
that lists what to store, send and apply. Entries are replicated in batches, which are never split.

A write takes this path:

    1. `Raft.propose` appends a batch to the leader's `LogView` and queues a disk write.
    2. `Replication` sends the batch to the followers while the leader's own write is in progress.
    3. Each `Follower` validates and stores it. `Effects` holds the reply until the batch is
       durable.
    4. `LeaderState` commits the batch once it is durable on a majority of the voters.
    5. Each server applies the batch once it is both committed and durable on the local disk.

Read the modules in this order:

    node.py, effects.py, messages.py          inputs and outputs
    state.py, log.py, quorum.py               state and arithmetic that all roles share
    election.py, follower.py, leader.py       the roles
    replication.py, follower_progress.py      pipelining and flow control
    heartbeat_rounds.py, reads.py             linearizable reads and the leader lease
    membership.py, transfer.py, disk_lag.py   membership changes and leadership transfer

Citations such as §3.5 refer to Ongaro's dissertation, "Consensus: Bridging Theory and Practice".
Labels such as "bug B8" name known implementation mistakes that the code guards against.
docs/internals/raft.md has the details.

Pure: no I/O, no clock, no randomness of its own.

May import the core's helper packages and foundation modules.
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
