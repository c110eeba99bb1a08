"""Stand-ins for a terminal, and for the status that members report."""

import io
from typing import Any

from folkmoot.core.errors import ConnectionLost
from folkmoot.server.reports.members import ClusterView, merge

MEMBERS = [
    {
        "node_id": n,
        "client_address": f"c:{n}",
        "peer_address": f"p:{n}",
        "voter": True,
        "last_contact_s": 0.1,
        "match_index": match,
        "state": "pipeline",
    }
    for n, match in ((1, 10), (2, 7), (3, None))
]


def answer(node_id: int, role: str, term: int, commit: int = 10) -> dict[str, Any]:
    return {
        "node_id": node_id,
        "role": role,
        "term": term,
        "commit_index": commit,
        "applied_index": commit,
        "last_index": 10,
        "members": MEMBERS,
        "sessions": 2,
        "resources": 1,
        "connections": 1,
        "uptime_s": 1.0,
        "leader": node_id if role == "leader" else 1,
        "cluster": "c",
        "cluster_id": "00",
    }


def view(*answers: dict[str, Any], trouble: str = "") -> ClusterView:
    given: list[Any] = [(f"c:{found['node_id']}", found) for found in answers]
    if trouble:
        given.append(("c:3", ConnectionLost(trouble)))
    return merge(MEMBERS, given)


class Terminal(io.StringIO):
    def isatty(self) -> bool:
        return True
