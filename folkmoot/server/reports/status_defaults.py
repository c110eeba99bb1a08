"""Default values for the status keys that a server does not send.

A server of an earlier release lacks the newer keys, and a member that is down sends none. Filling
them in here lets all readers use subscripts, which mypy checks.
"""

from __future__ import annotations

import math

from folkmoot.core.config import RaftConfig
from folkmoot.core.diagnostics.status import MemberEntry, Status, StorageStatus

NO_ENTRY: MemberEntry = {
    "stalled_s": None,
    "round_trip_ms": None,
    "node_id": 0,
    "peer_address": "",
    "client_address": "",
    "voter": False,
    "will_vote": False,
    "replaces": None,
    "priority": 1,
    "zone": "",
    "certificate": "",
    "match_index": None,
    "state": None,
    "last_contact_s": None,
    "snapshot": None,
}
NO_STORAGE: StorageStatus = {
    "snapshot_files": 0,
    "snapshot_bytes": 0,
    "live_entries": 0,
    "live_bytes": 0,
    "directory": "",
    "first_index": 0,
    "last_index": 0,
    "durable_index": 0,
    "term": 0,
    "voted_for": None,
    "segments": 0,
    "size_bytes": 0,
    "compaction_index": 0,
    "rescue_bytes": 0,
    "past_bytes": 0,
    "damage": [],
    "log_lost": "",
    "key": None,
    "bytes_by_key": {},
    "failure": "",
    "recovered": {},
    "counters": {},
    "sync_ewma_ms": None,
    "sync_ms": None,
    "slowest_sync_ms": None,
    "stalled_s": None,
    "compacting": False,
    "cluster_shortage": None,
    "free_bytes": None,
    "reserve_bytes": 0,
    "low": False,
    "full": False,
    "data_bytes": None,
    "data_capacity_bytes": None,
    "memory_free_bytes": None,
    "memory_reserve_bytes": 0,
    "memory_low": False,
    "compaction_phase": "",
}
NO_STATUS: Status = {
    "cluster_id": "",
    "succeeds": [],
    "drained": False,
    "leader": None,
    "leader_address": None,
    "members": [],
    "configuration": {
        "index": 0,
        "last_id": 0,
        "abandoned": [],
        "joint": False,
        "committed": False,
        "levels": {},
        "waiting_for": {},
        "news": [],
    },
    "upgrade": {
        "level": 0,
        "oldest_release": "",
        "finished": False,
        "finishing_brings": [],
        "obstacle": "",
    },
    "differing": 0,
    "differing_resources": [],
    "connections": 0,
    "connections_max": 0,
    "backups": 0,
    "receiving": None,
    "storage": NO_STORAGE,
    "recent_elections": None,
    "recent_sessions_lost": None,
    "node_id": 0,
    "version": "",
    "cluster": "",
    "role": "",
    "term": 0,
    "epoch": 0,
    "commit_index": 0,
    "applied_index": 0,
    "last_index": 0,
    "log_time": 0,
    "uptime_s": math.inf,
    "unix_s": 0.0,
    "certificate_ends_at": None,
    "certificate_reload_failed": None,
    "election_timeout_s": RaftConfig().election_timeout_s,
    "admin_url": "",
    "sessions": 0,
    "leases": None,
    "resources": 0,
    "broken": 0,
    "broken_resources": [],
    "silent_holders": [],
    "replay_differences": [],
    "limits": [],
    "limits_refusing": [],
    "backlogs": [],
    "backlogs_full": 0,
    "dead_links": [],
    "lost_index": 0,
    "loop": {},
}


def complete_entry(entry: MemberEntry) -> MemberEntry:
    """Return a copy of an entry of the member list, with defaults for its missing keys."""
    return NO_ENTRY | entry


def complete_status(status: Status) -> Status:
    """Return a copy of a status, with defaults for its missing keys."""
    full = NO_STATUS | status
    full["storage"] = NO_STORAGE | full["storage"]
    full["configuration"] = NO_STATUS["configuration"] | full["configuration"]
    full["members"] = [complete_entry(one) for one in full["members"]]
    return full
