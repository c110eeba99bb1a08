"""Operators' requests to one server: its status, its sessions, and to hand leadership over.

Pure: no I/O, no clock, no randomness. Each server answers for itself; a program that wants the
cluster's view asks every member. What takes longer than a turn, saving a backup, is
`core/snapshot/backups.py`'s.
"""

from __future__ import annotations

import hmac
from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import suppress
from itertools import islice
from typing import TYPE_CHECKING, Annotated, Any

from folkmoot.core.client_frames import FrameType, encode
from folkmoot.core.errors import BadCommand, FolkmootError, Overloaded
from folkmoot.core.replica.connection import ClientConnection
from folkmoot.core.replica.member_changes import (
    TRANSFER_REST,
    MemberNews,
    demote_member,
    join,
    promote_member,
    remove_member,
)
from folkmoot.core.replica.member_frames import encode_transfer
from folkmoot.core.replica.session_listing import owners, sessions
from folkmoot.core.state.journal import BY_CLIENTS, LossReport
from folkmoot.core.state.machine import declared_action, for_anybody, needs, operates
from folkmoot.core.state.sessions import hash_secret
from folkmoot.core.state.signature import INDEX_MAX, Between, Operation, operation_of
from folkmoot.core.types import NodeId

if TYPE_CHECKING:
    from folkmoot.core.replica.replica import Replica

DRAINED_MAX = 100
"""So many clients are sent away at each question of `drain`: they are not to come all at once."""
COUNTED_MAX = 10_000
"""Resources that a report counts by type."""
REPORT_WORK = 1000
BROKEN_MAX = 20
"""Broken resources in a status, and differing ones."""
UNNAMED: Mapping[str, Sequence[object]] = {"broken_resources": [], "differing_resources": []}
"""What takes the place of the parts of a status that name resources."""


@for_anybody
def status(replica: Replica, now: float) -> dict[str, object]:
    """This server's view of the cluster and of itself. Times in seconds, sizes in bytes."""
    raft, multiplexer = replica.raft, replica.multiplexer
    leader, leader_address = replica.leader_fields()
    snapshots, differing = replica.snapshots.status(), replica.comparison.differing()
    return {
        "node_id": replica.node_id,
        "version": replica.version,
        "cluster": replica.config.cluster,
        "cluster_id": replica.cluster_id.hex(),
        "succeeds": [one.hex() for one in replica.standing.succeeds],
        "role": raft.role.value,
        "drained": replica.is_drained,
        "term": raft.term,
        "epoch": multiplexer.epoch,
        "leader": leader or None,
        "leader_address": leader_address or None,
        "commit_index": raft.commit_index,
        "applied_index": multiplexer.index,
        "last_index": raft.last_index,
        "log_time": multiplexer.time,
        "uptime_s": round(now - replica.started_at, 3),
        "unix_s": raft.state.unix_ms() / 1000,
        "certificate_ends_at": replica.certificate_ends_at(),
        "admin_url": replica.admin_url,
        "members": _members(replica, snapshots["sending"]),
        "configuration": _configuration(replica),
        "sessions": len(multiplexer.sessions),
        "resources": len(multiplexer.directory.resources),
        "broken": len(multiplexer.directory.broken),
        "broken_resources": _broken(replica),
        "differing": len(differing),
        "differing_resources": _differing(replica, differing),
        "connections": len(replica.clients.connections),
        "connections_max": replica.connections_max,
        "backups": len(replica.snapshots.backups),
        "receiving": snapshots["receiving"],
        "storage": _storage(replica),
        "loop": _loop(replica),
    }


@for_anybody
def history(replica: Replica, now: float) -> dict[str, object]:
    """The status, and the writes of this server's clients in the last minutes."""
    return status(replica, now) | {"history": replica.timings.history(now)}


@needs("read")
def metrics(replica: Replica, now: float) -> dict[str, object]:
    """The status with the counts of the whole cluster, and without any name or path."""
    found: dict[str, Any] = status(replica, now)
    return found | {
        "storage": found["storage"] | {"directory": ""},
        **UNNAMED,
        "has_leader": replica.raft.leader is not None,
        "is_leader": replica.raft.leader == replica.node_id,
        "sessions_lost": replica.counts.sessions_lost,
        "late_turns": replica.counts.late_turns,
        "writes_by_time": list(replica.timings.writes),
        "writes_s": replica.timings.writes_s,
        "slow_operations": replica.timings.slow,
        "resyncs": replica.counts.resyncs,
        "access_denied": replica.counts.access_denied,
    }


@operates
def report(replica: Replica, now: float) -> dict[str, object]:
    """All that a maintainer may want to know of this server, and nothing of what it stores."""
    replica.clients.backlog.work += REPORT_WORK
    kinds = Counter(
        one.type_name
        for one in islice(replica.multiplexer.directory.resources.values(), COUNTED_MAX)
    )
    return {
        **metrics(replica, now),
        **history(replica, now),
        **replica.self_report(),
        "resource_types": dict(kinds),
        "rules_on": replica.gatekeeper.policy.is_on,
    }


def _broken(replica: Replica) -> list[dict[str, object]]:
    """The first resources that are broken, at most BROKEN_MAX."""
    return [
        {"name": one.name, "type": one.type_name, "id": one.id, "why": str(one.fault)}
        for one in islice(replica.multiplexer.directory.broken.values(), BROKEN_MAX)
    ]


def _differing(replica: Replica, found: Mapping[int, object]) -> list[dict[str, object]]:
    """The first resources that are not the same on other members, and on which."""
    resources = replica.multiplexer.directory.resources
    first = sorted(found)[:BROKEN_MAX]
    return [{"name": resources[i].name, "id": i, "members": found[i]} for i in first]


def _members(replica: Replica, sending: Mapping[int, object]) -> list[dict[str, object]]:
    """Each member, with what a leader knows of it; `sending` are snapshots under way."""
    raft = replica.raft
    progress = raft.status().get("progress", {})
    members, said = [], replica.greeting.members()
    for node_id, info in sorted(raft.configuration.members.items()):
        known = progress.get(node_id, {})
        is_self = node_id == replica.node_id
        members.append(
            {
                "node_id": node_id,
                "peer_address": said[node_id].peer_address,
                "client_address": said[node_id].client_address,
                "voter": node_id in raft.configuration.voters,
                "will_vote": info.will_vote,
                "replaces": info.replaces or None,
                "priority": info.priority,
                "zone": info.zone,
                "certificate": info.certificate,
                "match_index": raft.last_index if is_self else known.get("match_index"),
                "state": "self" if is_self else known.get("state"),
                "last_contact_s": known.get("silent_s"),
                "snapshot": sending.get(node_id),
            }
        )
    return members


def _configuration(replica: Replica) -> dict[str, object]:
    """Which entry said last who the members are, and what became of changes."""
    raft, waiting = replica.raft, replica.standing.waiting()
    present = raft.configuration
    return {
        "index": present.index,
        "joint": present.is_joint,
        "committed": raft.commit_index >= present.index,
        "levels": dict(present.levels),
        "waiting_for": {str(node_id): why for node_id, why in waiting.items()},
        "news": [list(one) for one in replica.member_changes.news],
    }


def _storage(replica: Replica) -> dict[str, Any]:
    found = {**replica.storage.status(), **replica.reserves.status()}
    # Earlier releases called the snapshot "prefix".
    return found | {f"prefix_{unit}": found.get(f"snapshot_{unit}") for unit in ("bytes", "files")}


def _loop(replica: Replica) -> dict[str, object]:
    """What the loop has done, and how long its turns took."""
    counts = replica.counts
    return {
        "turns": counts.turns,
        "turn_ms_p99": counts.turn_ms(0.99),
        "turn_ms_p999": counts.turn_ms(0.999),
        "turns_by_ms": list(counts.turns_by_ms),
        "longest_turn_ms": round(counts.longest_turn_s * 1000, 3),
        "busy_s": round(counts.busy_s, 3),
        "entries_applied": counts.entries_applied,
        "batches_proposed": counts.batches_proposed,
        "groups_dropped": counts.groups_dropped,
        "stalls": counts.stalls,
        "reads_waiting": replica.reads.count,
        "commands_waiting_bytes": replica.outstanding.size_bytes,
    }


@operates
def transfer_leader(replica: Replica, now: float, node_id: int) -> int:
    """Hand leadership to a member (0: the best one).

    The answer is the index at which it was asked for. Writes wait meanwhile, and any client may
    ask: so the next transfer is refused with Overloaded for a while. (A server that stops does not
    ask.)
    """
    replica.check_leader()
    voters = replica.raft.configuration.voters
    if node_id and node_id not in voters:
        raise BadCommand(f"member {node_id} is no voter; voters are {sorted(voters)}")
    rest_s = TRANSFER_REST * replica.config.raft.election_timeout_s
    wait_s = replica.raft.transferred_at + rest_s - now
    if wait_s > 0:
        raise Overloaded(
            f"leadership was moved {rest_s - wait_s:.1f} s ago, and writes wait whenever it moves: "
            f"ask again in {wait_s:.1f} s"
        )
    replica.raft.transfer_leadership(NodeId(node_id) if node_id else None, now)
    return replica.raft.last_index


@operates
def request_transfer(
    replica: Replica, now: float, node_id: Annotated[int, Between(0, INDEX_MAX)]
) -> None:
    """As `transfer_leader`, at any member. One that follows passes it on, and hears no answer."""
    leader = replica.raft.leader
    if leader is None or leader == replica.node_id:
        transfer_leader(replica, now, node_id)
    else:
        replica.post(leader, encode_transfer(replica.raft.term, node_id))


def transfer_requested(replica: Replica, now: float, term: int, node_id: int) -> None:
    """Take an operator's request that another member has passed on."""
    if term == replica.raft.term:
        with suppress(FolkmootError):  # the operator sees that leadership stays where it is
            transfer_leader(replica, now, node_id)


@operates
def drain(
    replica: Replica,
    now: float,
    is_drained: bool,
) -> dict[str, object]:
    """Have this server neither lead nor carry sessions, or let it again; tell what is left."""
    if is_drained and not replica.is_drained:
        replica.trace(MemberNews("this server is drained: it takes no sessions, and does not lead"))
    if is_drained != replica.is_drained:
        replica.drain(is_drained=is_drained)
    if is_drained:
        replica.clients.send_away(DRAINED_MAX)
    leader, _ = replica.leader_fields()
    return {"sessions": len(replica.clients.by_session), "leads": leader == replica.node_id}


@needs("read")
def explain(replica: Replica, now: float, name: str) -> dict[str, object]:
    """What has happened lately to the resource of that name, as far as this server knows."""
    return replica.multiplexer.explain(name)


@for_anybody
def report_loss(
    replica: Replica,
    now: float,
    session: Annotated[int, Between(1, INDEX_MAX)],
    secret: bytes,
    what: str,
    duration_ms: Annotated[int, Between(0, INDEX_MAX)],
    text: str,
) -> bool:
    """Take down what a client says of the session that it has lost; False where that is unknown, or
    it has said so before.
    """
    ended = replica.multiplexer.journal.ended.get(session)
    if ended is None or not hmac.compare_digest(ended.secret_hash, hash_secret(secret)):
        return False
    if what not in BY_CLIENTS or any(report.server == 0 for report in ended.reports):
        return False
    report = LossReport(session, 0, what, duration_ms, text)
    replica.outstanding.add_report(session, report.as_group())
    return True


ADMIN_OPERATIONS: Mapping[str, Operation] = {
    function.__name__: operation_of("admin", function)
    for function in (
        *(status, history, metrics, report, sessions, owners, explain, report_loss),
        *(transfer_leader, request_transfer, drain),
        *(join, remove_member, promote_member, demote_member),
    )
}
"""Their arguments are checked like those of a machine's operations."""
_ACTIONS = {name: declared_action(one.function) for name, one in ADMIN_OPERATIONS.items()}
_CENSORED = frozenset({"status", "history"})
_UNAUDITED = frozenset({"sessions", "owners", "snapshot_read", "snapshot_end"})
"""They change nothing, and are asked again and again."""


def action_of(operation: str) -> str:
    """Return the right that a question needs. Backups are for administrators."""
    return _ACTIONS.get(operation, "admin")


ANSWER_BYTES_PER_WORK = 512
"""So many bytes of an answer to an operator take as long as one unit of a client's work (see
core/replica/client_turns.py): 30 bytes may ask for a megabyte.
"""


def answer(replica: Replica, connection: ClientConnection, question: list[Any], now: float) -> None:
    """Answer an ADMIN frame, at once or, for what takes longer, when it is done."""
    request_id, operation, arguments = question

    def reply(result: object) -> None:
        frame = encode(FrameType.ADMIN_RESULT, request_id, None, result)
        replica.clients.backlog.work += len(frame) // ANSWER_BYTES_PER_WORK
        connection.put(frame)

    backups = replica.snapshots.backups.operations
    gatekeeper, action = replica.gatekeeper, action_of(operation)
    is_repeated = operation in backups and replica.snapshots.backups.is_saving(connection)
    try:
        gatekeeper.check_question(connection, operation, action, arguments)
        if operation in ADMIN_OPERATIONS:
            ADMIN_OPERATIONS[operation].check(arguments)
            result = ADMIN_OPERATIONS[operation].function(replica, now, *arguments)
            reply(gatekeeper.censored(connection, result) if operation in _CENSORED else result)
        elif operation in backups:
            backups[operation](connection, arguments, reply, now)
        else:
            known = sorted([*ADMIN_OPERATIONS, *backups])
            raise BadCommand(f"no such operation: {operation!r}; known are {known}")
        if action == "admin" and operation not in _UNAUDITED and not is_repeated:
            numbers = [one for one in arguments if isinstance(one, int)]
            gatekeeper.audit("admin", connection, operation=operation, arguments=numbers)
    except FolkmootError as error:
        text = Exception.__str__(error)
        connection.send(FrameType.ADMIN_RESULT, request_id, error.code, text)
