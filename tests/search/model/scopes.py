"""The bounds of each search. A scope allows only a few kinds of event, so that it stays finite."""

from __future__ import annotations

import enum
from collections.abc import Mapping

import attrs

SERVERS = (1, 2, 3)


class Action(enum.StrEnum):
    """What a server does in one step. The value appears in traces."""

    RECEIVE = "receives"
    RECEIVE_READ = "receives a read"
    SYNC = "syncs its oldest write"
    TIME_OUT = "times out"
    STEP_DOWN = "steps down"
    ABORT_TRANSFER = "aborts its transfer"
    READ = "starts read"
    WRITE = "proposes a write"
    HEARTBEAT = "sends a heartbeat"
    CRASH = "crashes and restarts"
    COMPACT = "compacts its log"
    TRANSFER = "transfers leadership to"
    CHANGE = "changes the voters to"


@attrs.frozen(kw_only=True)
class Scope:
    """Bounds on a search. Counts apply to the whole cluster, over one execution."""

    candidates: list[set[int]]
    """For each term from 1 on, the servers whose timers may start its election."""
    reaches: set[str]
    """Milestones (see server.py) that must occur, to show that the scope tests its subject."""
    starts_led: bool = False
    """Whether the search begins once server 1 leads term 1, and all voters have its entry."""
    voters: tuple[int, ...] = SERVERS
    new_voters: tuple[int, ...] = ()
    slow_disks: tuple[int, ...] = ()
    """The servers on which each sync is a separate step. The others sync at once."""
    readers: tuple[int, ...] = ()
    """The server that may start each read, in order."""
    forwarded_reads: int = 0
    """How many read requests may arrive, including duplicates. Each starts a heartbeat round."""
    window: int = 1
    """`raft.window_batches`. With 1, followers acknowledge each entry separately."""
    writes: int = 0
    heartbeats: int = 0
    crashes: int = 0
    compactions: int = 0
    transfers: int = 0

    @property
    def budgets(self) -> Mapping[Action, int]:
        """How often each limited action may occur."""
        return {
            Action.RECEIVE_READ: self.forwarded_reads,
            Action.WRITE: self.writes,
            Action.HEARTBEAT: self.heartbeats,
            Action.CRASH: self.crashes,
            Action.COMPACT: self.compactions,
            Action.TRANSFER: self.transfers,
            Action.CHANGE: 1 if self.new_voters else 0,
        }

    def describe_terms(self) -> str:
        terms = [" or ".join(map(str, sorted(one))) or "by transfer" for one in self.candidates]
        return ", ".join(["1 leads", *terms[1:]] if self.starts_led else terms)

    def describe_bounds(self) -> str:
        """List the other fields that differ from their defaults."""
        parts = []
        for field in attrs.fields(Scope):
            value = getattr(self, field.name)
            if field.default not in (value, attrs.NOTHING) and field.name != "starts_led":
                text = ", ".join(map(str, value)) if isinstance(value, tuple) else value
                parts.append(f"{field.name.replace('_', ' ')}: {text}")
        return "; ".join(parts)


ANY = set(SERVERS)
BY_TRANSFER: set[int] = set()

QUICK_SCOPES = {
    "votes": Scope(candidates=[{1, 2}], slow_disks=(3,), crashes=1, reaches={"commit in term 1"}),
    "disks": Scope(candidates=[{1}], slow_disks=SERVERS, crashes=1, reaches={"commit in term 1"}),
    "conflict": Scope(candidates=[{1}, {2}], heartbeats=1, reaches={"truncation"}),
    "read": Scope(candidates=[{1}, {2}], readers=(2,), reaches={"read"}),
    "old-leader-read": Scope(
        candidates=[{1}, {2}], starts_led=True, readers=(1, 1), reaches={"read", "commit in term 2"}
    ),
    "follower-read": Scope(
        candidates=[{1}],
        starts_led=True,
        readers=(2, 2),
        forwarded_reads=1,
        writes=1,
        crashes=1,
        reaches={"forwarded read"},
    ),
    "shrink": Scope(
        candidates=[{1}, {2}], starts_led=True, new_voters=(1,), reaches={"completed change"}
    ),
    "snapshot": Scope(
        candidates=[{1}], writes=1, compactions=1, slow_disks=(3,), crashes=1, reaches={"install"}
    ),
    "transfer": Scope(
        candidates=[{1}, BY_TRANSFER],
        starts_led=True,
        writes=1,
        transfers=1,
        reaches={"commit in term 2"},
    ),
}
"""The scopes that the long test suite runs."""

SCOPES = QUICK_SCOPES | {
    "all-candidates": Scope(
        candidates=[ANY], slow_disks=SERVERS, crashes=1, reaches={"commit in term 1"}
    ),
    "two-elections": Scope(candidates=[{1}, ANY], crashes=1, reaches={"truncation"}),
    "three-terms": Scope(
        candidates=[{1}, {2}, {1}], crashes=1, reaches={"truncation", "commit in term 3"}
    ),
    "figure-8": Scope(candidates=[{1}, {2}, {1}, {2}], reaches={"truncation", "commit in term 4"}),
    "pipeline": Scope(
        candidates=[{1}, {2}], starts_led=True, window=2, writes=2, reaches={"truncation"}
    ),
    "slow-failover": Scope(
        candidates=[{1}, {2}], slow_disks=(2,), crashes=1, reaches={"truncation"}
    ),
    "read-failover": Scope(
        candidates=[{1}, {2}],
        starts_led=True,
        readers=(3,),
        forwarded_reads=1,
        writes=1,
        reaches={"forwarded read", "commit in term 2"},
    ),
    "grow": Scope(
        candidates=[{1}, {1, 2}],
        starts_led=True,
        voters=(1,),
        new_voters=SERVERS,
        reaches={"completed change", "commit in term 2"},
    ),
    "replace-leader": Scope(
        candidates=[{1}, ANY],
        starts_led=True,
        voters=(1,),
        new_voters=(2, 3),
        reaches={"completed change", "commit in term 2"},
    ),
    "shrink-read": Scope(
        candidates=[{1}, {2}],
        starts_led=True,
        new_voters=(1,),
        readers=(1,),
        reaches={"completed change", "read"},
    ),
    "two-snapshots": Scope(
        candidates=[{1}], writes=1, compactions=2, heartbeats=1, reaches={"install"}
    ),
    "snapshot-failover": Scope(
        candidates=[{1}, {2}],
        slow_disks=(1,),
        compactions=1,
        crashes=1,
        reaches={"install", "truncation"},
    ),
    "snapshot-join": Scope(
        candidates=[{1}, {3}],
        starts_led=True,
        voters=(1, 2),
        new_voters=SERVERS,
        compactions=1,
        reaches={"install", "completed change", "commit in term 2"},
    ),
    "transfer-race": Scope(
        candidates=[{1}, {3}],
        starts_led=True,
        readers=(1,),
        writes=1,
        transfers=1,
        reaches={"read", "commit in term 2"},
    ),
    "two-transfers": Scope(
        candidates=[{1}, BY_TRANSFER, BY_TRANSFER],
        starts_led=True,
        transfers=2,
        crashes=1,
        reaches={"commit in term 3"},
    ),
}
