"""Finds how much of the log the rescue of a broken resource must include.

An entry usually fails wherever it is applied, and the rescue ends before it. But the entry, and
later writes to its resource, may have been acknowledged in two cases:

* The entry succeeded, and failed only when it was replayed after a restart.
* It succeeded on a minority of members, for example because they finished the call just within the
  time limit. Such a member serves the resource until it applies the majority's verdict.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from contextlib import suppress

from folkmoot.core.errors import RemoteProtocolError
from folkmoot.core.protocol.batch import FLAG_CONFIGURATION, FLAG_FINDINGS, Kind
from folkmoot.core.protocol.fault_record import MARKED, Fault
from folkmoot.core.raft import Configuration
from folkmoot.core.raft.membership import from_batch
from folkmoot.core.state.apply_results import Found
from folkmoot.core.state.machine_faults import MachineFault, MachineMissing
from folkmoot.core.state.machine_faults.votes import Reports, decode_findings
from folkmoot.core.state.multiplexer import Multiplexer
from folkmoot.server.offline.member import StoppedMember
from folkmoot.server.offline.reporter import Reporter
from folkmoot.server.replay import EntryFault, restart_after
from folkmoot.server.startup import quorums_of, restored
from folkmoot.server.storage.log_store import LogStore


def cut_for_rescue(reporter: Reporter, member: StoppedMember, index: int) -> list[str]:
    """Truncate the copy's log before `index`, and describe what was removed.

    If a machine failed at that entry, later entries are kept as far as they may have been
    acknowledged, and as far as the installed code can apply them.
    """
    end = index
    with suppress(MachineFault, MachineMissing):  # the replay that follows deals with these
        end = _acknowledged_end(reporter, member, index)
    if end == index:
        return [member.cut_before(index)]
    reporter.notice(
        f"entry {index} may have succeeded before a restart or on another member, so entries up to "
        f"{end - 1} are included, even if some of their callers got an error"
    )
    omitted = [member.cut_before(end)]
    if (failed := _first_failure(member, index)) is not None:
        reporter.notice(
            f"this code cannot apply entry {failed}, so the backup ends before it, and may lack "
            "acknowledged writes: repeat this with the corrected machine"
        )
        omitted.insert(0, member.cut_before(failed))
    return omitted


def _acknowledged_end(reporter: Reporter, member: StoppedMember, index: int) -> int:
    """Return the index before which writes to the resource that broke at `index` may have been
    acknowledged. No write to it succeeded from that index on.
    """
    votes = list(_votes(member.store, index))
    if not votes or any(fault.error == MARKED for _, fault in votes):
        return index
    restart = restart_after(member.store, index) or index
    is_timeout = any(fault.is_timeout for _, fault in votes)
    has_dissent = any(not fault.error for _, fault in votes)
    if not (is_timeout or has_dissent):
        return restart
    verdict, members = _verdict(member, index)
    # Use each member's first report, because it may repeat that after a restart.
    startups = {found.node_id: found.startup_index for found, _ in reversed(votes)}
    # A member that did not vote may have applied the entry successfully, and then stopped. Treat it
    # like a member that reported success.
    if has_dissent or members - startups.keys():
        return verdict
    if len(members) == 1:
        return restart
    if any(startup is not None and startup >= index for startup in startups.values()):
        return verdict  # the call timed out in a replay, and may have succeeded the first time
    # Below STARTUP_INDEX_LEVEL, a restart looks the same as the election that a hang causes.
    if restart > index and None in startups.values():
        reporter.notice(
            f"every member interrupted entry {index}. If that happened in the replay after a power "
            f"cut, pass --before {restart} to include the writes from before the power cut"
        )
    return index


def _votes(store: LogStore, index: int) -> Iterator[tuple[Found, Fault]]:
    """Yield every outcome that was reported for an entry, with the report that contains it."""
    for batch in store.batches(store.compaction.index + 1):
        for group in batch.groups if batch.flags & FLAG_FINDINGS else ():
            if group.kind == Kind.FINDINGS:
                with suppress(RemoteProtocolError):
                    found = decode_findings(group.payload)
                    yield from ((found, one) for one in found.faults if one.index == index)


def _verdict(member: StoppedMember, index: int) -> tuple[int, set[int]]:
    """Return the log index at which a majority confirmed the fault at `index`, and the IDs of the
    members that could have applied the entry until then.

    The first result is `index` itself if no majority has confirmed a fault.
    """
    store, reports, base = member.store, Reports(), _snapshot_configuration(member)
    members: set[int] = {*base.members}
    log = store.batches(store.compaction.index + 1)
    for batch in reports.reading(log, base.quorums, quorums_of):
        if batch.flags & FLAG_CONFIGURATION:
            earlier = members if batch.first_index > index else ()
            members = {*earlier, *from_batch(batch).members}
        if batch.flags & FLAG_FINDINGS and any(one.index == index for one in reports.faults()):
            return batch.first_index, members
    return index, members


def _snapshot_configuration(member: StoppedMember) -> Configuration:
    steps = restored(member.store, member.config, member.registry, Multiplexer)
    while True:
        try:
            next(steps)
        except StopIteration as end:
            configuration: Configuration = end.value[1]
            return configuration


def _first_failure(member: StoppedMember, index: int) -> int | None:
    """Replay the log, and return the first entry from `index` on at which a machine fails."""
    replay = member.replay()
    try:
        deque(replay.restore(), maxlen=0)
        deque(replay.apply(), maxlen=0)
    except (MachineFault, MachineMissing):
        return None  # `replayed` omits the resource, or reports the error
    except EntryFault as error:
        cause = error.__cause__ and error.__cause__.__cause__
        if isinstance(cause, KeyboardInterrupt):
            raise cause from None
        return error.index if error.index >= index else None
    faults = (one.fault for one in replay.state.directory.broken.values())
    return min((one.index for one in faults if one and one.index >= index), default=None)
