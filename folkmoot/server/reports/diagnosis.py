"""The rules of `folkmoot doctor`, which turn measurements into findings with advice.

The same rules apply to the local host and to the reports of running servers.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from folkmoot.core.budget.host import fits, is_disk_tight, is_memory_tight
from folkmoot.core.config import ClientConfig, RaftConfig
from folkmoot.core.diagnostics.limits import remedy_for
from folkmoot.runtime.system.volumes import is_doubtful
from folkmoot.server.reports.limits import advance_warnings
from folkmoot.server.reports.members import ClusterView, MemberView
from folkmoot.server.reports.problems import (
    MEASURES,
    SYNC_ADVICE,
    SYNC_MAX_MS,
    Finding,
    State,
    problems_of,
    readings_of,
)
from folkmoot.server.reports.timeout_rule import needed_timeouts
from folkmoot.server.reports.units import size

CLOCK_OFFSET_MAX_S = 2.0
_REPLAY_ADVICE = (
    "A machine has changed or is not deterministic; the server's log has details. If the "
    "difference is harmless, such as a new field, this warning ends with the next compaction. "
    "Otherwise go back to the previous code now."
)
_EPHEMERAL = frozenset({"tmpfs", "ramfs", "overlay"})


SIZES_ADVISED = {
    "deadlines": (1_000_000, "TTLs and delays, if many end together,"),
    "resources": (1_000_000, "resources"),
}


def judged(
    topic: str, text: str, advice: str, *, warns: bool = False, fails: bool = False
) -> Finding:
    """Return a finding. The advice is included only if the finding warns or fails."""
    state = State.CRITICAL if fails else State.WARNING if warns else State.OK
    return Finding(state, topic, text, advice if state else "")


def of_settings(settings: Mapping[str, Any]) -> Iterator[Finding]:
    """Yield a finding for each setting that is valid but risky."""
    storage, tls = settings["storage"], settings["tls"]
    if not storage["fsync"]:
        text = "storage.fsync is off: a power cut loses acknowledged writes"
        yield judged("settings", text, "Remove that setting.", fails=True)
    if not storage["reserve_bytes"]:
        text = "storage.reserve_bytes is 0: a full disk may be impossible to compact"
        yield judged("settings", text, "Remove that setting.", warns=True)
    if tls["insecure"] and not tls["directory"]:
        text = "tls.insecure: anyone who can reach the ports has full access"
        yield judged("settings", text, "Create certificates: `folkmoot certs --help`.", warns=True)


def of_health(view: ClusterView) -> Iterator[tuple[int, Finding]]:
    """Yield the problems that `folkmoot check` reports, and the measurements that have a topic.

    Each finding comes with the member that it is about, or with 0 for the cluster.
    """
    others = {name: one for name, one in MEASURES.items() if not one.topic}
    for problem in problems_of(view, others):
        yield 0, problem
    warnings = advance_warnings(view)
    for one in warnings:
        yield 0, Finding(State.WARNING, "limits", one.text, remedy_for(one.reading))
    if not warnings and not problems_of(view, MEASURES):
        yield 0, Finding(State.OK, "health", "members, disks and certificates are healthy")
    # `check` omits this, because it would fail during the restarts that enable encryption.
    is_encrypted = any(one.storage["key"] for one in view.members)
    for member in view.members:
        if is_encrypted and member.status and not member.storage["key"]:
            text = "it does not encrypt its data, but other members do"
            advice = "Copy their keyring to it, set storage.keyring, and restart it."
            yield member.node_id, Finding(State.WARNING, "encryption", text, advice)
        for finding in of_replay(member):
            yield member.node_id, finding
    if view.data_in_words:
        yield 0, Finding(State.OK, "data", view.data_in_words)
    if view.upgrade_in_words:
        yield 0, Finding(State.OK, "upgrade", view.upgrade_in_words)
    for reading in readings_of(view):
        measure = MEASURES[reading.name]
        if measure.topic:
            state, text = reading.state(measure), measure.words.format(reading.value)
            advice = (reading.advice or measure.advice) if state else ""
            yield reading.member, Finding(state, measure.topic, text, advice)


def of_replay(member: MemberView) -> Iterator[Finding]:
    """Yield a finding for each resource that changed when a member replayed its log."""
    for changed in member.reported["replay_differences"]:
        text = f"replaying the log changed {changed['name']!r} (by entry {changed['index']})"
        yield Finding(State.WARNING, "replay", text, _REPLAY_ADVICE, (changed["name"],))


def of_quorum(view: ClusterView) -> Finding:
    """Judge how many more voters may fail."""
    voters = [one for one in view.members if one.voter]
    down = sum(one.status is None for one in voters)
    found = of_voters(len(voters), down, sum(not one.is_storing for one in voters) - down)
    # A working leader shows that there is a quorum, even if this client cannot reach it.
    if view.leader is not None and not view.is_stalled:
        return found._replace(state=min(found.state, State.WARNING))
    return found


def of_timeouts(view: ClusterView, session_timeout_s: float | None) -> Finding:
    """Judge whether locks survive a failover, given the measured round trips and syncs.

    `session_timeout_s` is the shortest timeout of an open session, if that is known.
    """
    voters = [one for one in view.members if one.voter and one.status]
    round_trip_ms = max((one.round_trip_ms or 0 for one in voters), default=0)
    sync_ms = max((one.sync_ms or 0 for one in voters), default=0)
    default_s = RaftConfig().election_timeout_s
    settings_s = [one.reported["election_timeout_s"] for one in voters]
    election_s = min(settings_s, default=default_s)
    needed = needed_timeouts(round_trip_ms / 1000, sync_ms / 1000, election_s)
    steps = []
    if needed.election_timeout_s > election_s:
        steps.append(f"raft.election_timeout_s = {needed.election_timeout_s:g} on all servers")
    # A client that chose less than the default has accepted the risk.
    if needed.session_timeout_s > max(session_timeout_s or 0, ClientConfig().session_timeout_s):
        steps.append(f"client.session_timeout_s = {needed.session_timeout_s:g} in all clients")
    measured = f"round trips of {round_trip_ms:.0f} ms and syncs of {sync_ms:.0f} ms"
    text = f"a failover can cost locks, with {measured}" if steps else f"sufficient for {measured}"
    advice = f"Set at least {' and '.join(steps)}; see docs/timeouts.md."
    return judged("timeouts", text, advice, warns=bool(steps))


def of_voters(count: int, down: int = 0, stalled: int = 0) -> Finding:
    """Rate the number of voters, and report how many more may fail.

    Voters that are `down` or `stalled` are also reported individually, by other checks.
    """
    if stalled:
        spare = (count - 1) // 2 - down - stalled
        text = f"{count}, of which {down + stalled} storing nothing"
        text += f"; {spare} more may fail" if spare >= 0 else ": the others are not a majority"
        return judged("voters", text, "Repair or replace them.", warns=True, fails=spare < 0)
    if 2 * down >= count > 0:
        text = f"{count}, of which {down} do not answer: the others are not a majority"
        return Finding(State.CRITICAL, "voters", text, "Start them, or check the network to them.")
    text = f"{count}, of which {(count - 1) // 2} may fail"
    if down:
        text = f"{count}, of which {down} down; {(count - 1) // 2 - down} more may fail"
    return judged("voters", text, "Run three or five voters.", warns=count < 3 or count % 2 == 0)


def of_host(host: Mapping[str, Any]) -> Iterator[Finding]:
    """Yield findings on a host's software, memory and swap, from the result of `host_facts`."""
    uvloop, free, swap = (
        host["packages"].get("uvloop"),
        host["memory_free_bytes"],
        host["swap_bytes"],
    )
    loop = f"uvloop {uvloop}" if uvloop else "no uvloop (the extra `fast`)"
    yield Finding(State.OK, "versions", f"{host['python']}, {loop}, {host['system']}")
    if free is not None:
        advice = "Add memory: all data is kept in memory, and writes are rejected when it is full."
        yield judged("memory", f"{size(max(free, 0))} free", advice, warns=is_memory_tight(free))
    if swap is not None:
        text = (
            f"{size(swap)}, with {size(host['swapped_bytes'])} of this process" if swap else "none"
        )
        advice = "A server that is swapped out misses heartbeats: MemorySwapMax=0, or swapoff."
        yield judged("swap", text, advice, warns=swap > 0 and host["may_swap"])


def of_descriptors(room: int, wanted: int) -> Finding:
    """Warn if the file descriptor limit allows only `room` of the `wanted` client connections."""
    text = f"enough for {min(room, wanted):,} of {wanted:,} clients"
    advice = f"Raise the hard limit (`ulimit -Hn`, LimitNOFILE) to {wanted + 1000} or more."
    return judged("descriptors", text, advice, warns=room < wanted)


def of_space(free_bytes: int, reserve_bytes: int) -> Finding:
    """Compare a disk's free space with its reserve."""
    text = f"{size(free_bytes)} free, with a reserve of {size(reserve_bytes)}"
    advice = "Free some space or enlarge the disk: writes need a majority above the reserve."
    warns, fails = is_disk_tight(free_bytes, reserve_bytes), not fits(reserve_bytes, free_bytes)
    return judged("disk space", text, advice, warns=warns, fails=fails)


def of_syncs(usual_ms: float, worst_ms: float, election_timeout_s: float) -> Finding:
    """Judge how long a disk takes to make a write durable."""
    text = f"a sync takes {usual_ms:.1f} ms"
    text += f", at worst {worst_ms:.1f}" if worst_ms > usual_ms else ""
    limit_ms = 1000 * election_timeout_s / 2
    is_slow = usual_ms > SYNC_MAX_MS or worst_ms > limit_ms
    return judged("disk speed", text, SYNC_ADVICE, warns=is_slow, fails=usual_ms > limit_ms)


def of_file_system(kind: str) -> Finding:
    """Warn if the data directory's file system is not persistent, or has unreliable locks."""
    why = (
        "Its files are lost with the host or container"
        if kind in _EPHEMERAL
        else "It may lose locks"
    )
    advice = f"{why}: put data_dir on a local disk or a block volume."
    return judged("file system", kind, advice, warns=kind in _EPHEMERAL or is_doubtful(kind))


def of_certificate(left_s: float) -> Finding:
    """Rate the time left until a certificate or its certificate authority expires."""
    days, limits = int(left_s / 86_400), MEASURES["certificate"].limits
    return judged(
        "certificate",
        f"it and its authority last {days} more days",
        "`folkmoot certs show` shows which expires first. Renew it; no restart is needed.",
        warns=days <= limits[State.WARNING],
        fails=days <= limits[State.CRITICAL],
    )


def of_clock(server_s: float, asked_s: float, answered_s: float) -> Finding:
    """Check a server's wall clock, which was read between local times `asked_s` and
    `answered_s`.
    """
    off_s = max(server_s - answered_s, asked_s - server_s, 0)
    advice = "Run NTP on both: certificates, tokens and schedules depend on the system clock."
    text = f"{off_s:.1f} s off this machine's"
    return judged("clock", text, advice, warns=off_s > CLOCK_OFFSET_MAX_S)


def of_agreement(topic: str, by_member: Mapping[int, object], advice: str) -> Finding:
    """Warn if the members differ in a value that should be the same on all of them."""
    values = {*by_member.values()}
    each = ", ".join(f"{value} on member {node_id}" for node_id, value in by_member.items())
    text = each if len(values) > 1 else f"{next(iter(values))} on all that answer"
    return judged(topic, text, advice, warns=len(values) > 1)


def of_machines(by_member: Mapping[int, Mapping[str, int]]) -> Iterator[Finding]:
    """Yield a warning for each state machine type that some members lack or run in another
    version.
    """
    advice = (
        "Start all members with the newest --machine. Its new operations are rejected until then."
    )
    for name in sorted({name for versions in by_member.values() for name in versions}):
        each = {
            node_id: f"version {versions[name]}" if name in versions else "missing"
            for node_id, versions in by_member.items()
        }
        finding = of_agreement("machines", each, advice)
        if finding.state:
            yield finding._replace(text=f"{name}: {finding.text}")


def of_report(report: Mapping[str, Any]) -> Iterator[Finding]:
    """Yield findings on the settings, host and data sizes in a running server's report."""
    settings = report["settings"]
    yield from of_settings(settings)
    yield from of_host(report["host"])
    yield of_descriptors(report["connections_max"], settings["limits"]["connections_max"])
    yield from of_sizes(report)


def of_sizes(report: Mapping[str, Any]) -> Iterator[Finding]:
    """Warn of counts above `SIZES_ADVISED`, which can pause the server's event loop for too
    long.
    """
    for key, (count_max, what) in SIZES_ADVISED.items():
        if report.get(key, 0) > count_max:
            text = f"{report[key]:,} {what} can pause every server, and cause an election"
            advice = f"Keep at most {count_max:,} in one cluster."
            yield judged("size", text, advice, warns=True)
