"""Rebuilds an earlier state from a log or a backup, for commands to read like a live cluster."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime
from pathlib import Path
from typing import TYPE_CHECKING, Any, NoReturn

from folkmoot.api.cluster import Cluster
from folkmoot.cli.common.progress_bar import progress
from folkmoot.client.client import Client
from folkmoot.client.explanation import clock
from folkmoot.client.session.pipeline import Command
from folkmoot.client.session.queries import Query
from folkmoot.core.errors import CommandError, FolkmootError, UsageError
from folkmoot.core.protocol.batch import Batch, Kind, decode_initialize
from folkmoot.core.protocol.codec import pack, unpack
from folkmoot.core.state.access.policy import LOCAL
from folkmoot.core.state.machine import Machine, Registry
from folkmoot.core.state.machine_faults import MachineFault
from folkmoot.core.types import ConnectionState, Duration
from folkmoot.primitives import BUILTIN_MACHINES
from folkmoot.server.offline.member import StoppedMember, earlier_members
from folkmoot.server.offline.restore import open_backup, verified
from folkmoot.server.replay import EntryFault

if TYPE_CHECKING:
    from folkmoot.cli.common.options import Options
    from folkmoot.client.session.timeouts import Pending
    from folkmoot.core.state.multiplexer import Multiplexer


def past_state(
    options: Options,
    directory: Path,
    machines: Sequence[type[Machine]],
    until: int | datetime | None,
    *,
    with_events: bool,
    exclusive: bool = False,
) -> Multiplexer:
    """Replay a data directory up to `until`, starting from the latest snapshot before that point.

    Snapshots omit the events that `explain` shows, so `with_events` starts from the earliest point
    that can be replayed instead. See `state_as_of` for `exclusive`.
    """
    members = earlier_members(options.load().node, directory, machines)
    index = _last_wanted(until, exclusive)
    points = [one for one in members if index is None or one <= index] or [min(members)]
    *preferred, last = points if with_events else reversed(points)
    for point in preferred:
        try:
            with members[point]() as member:
                return state_as_of(options, member, until, exclusive=exclusive)
        except _TooEarly as error:
            if with_events:
                raise UsageError(str(error)) from None
        except (FolkmootError, MachineFault) as error:  # a machine's code may have changed
            if not with_events:
                raise
            options.notice(f"the log from entry {point + 1} on cannot be replayed: {error}")
    try:
        with members[last]() as member:
            return state_as_of(options, member, until, exclusive=exclusive)
    except _TooEarly as error:
        raise UsageError(str(error)) from None


def backup_state(
    options: Options, file: Path, machines: Sequence[type[Machine]], keyring: str
) -> Multiplexer:
    """Verify a backup, and load its state. `keyring` defaults to the configured one."""
    config = options.load().node
    backup = open_backup(file, keyring or config.storage.keyring)
    state = verified(options, backup, config, Registry.of([*BUILTIN_MACHINES, *machines]))
    options.notice(f"as of {_when(state)}")
    return state


def _last_wanted(until: int | datetime | None, exclusive: bool) -> int | None:
    """Return the last index or millisecond to apply, or None unless `until` is a number."""
    if not isinstance(until, int):
        return None
    return until - 1 if exclusive else until


class _TooEarly(UsageError):
    """The wanted state precedes the snapshot that the replay starts from."""


def state_as_of(
    options: Options,
    member: StoppedMember,
    until: int | datetime | None,
    *,
    exclusive: bool = False,
) -> Multiplexer:
    """Apply the log up to `until`, which is an index or a time, or to its end if that is None.

    A transaction is never split. If entry `until` is part of one, all of it is applied. With
    `exclusive`, the replay stops before `until`, and so none of that transaction is applied.
    """
    replay, last = member.replay(), member.store.last_index
    option = f"--before {until}" if exclusive else f"--until {until}"
    until_ms = None
    if isinstance(until, datetime):
        until_ms = _last_wanted(round(until.timestamp() * 1_000_000) // 1000, exclusive)
    until = _last_wanted(until, exclusive)
    if until is not None and until > last:
        raise UsageError(f"{option}: the log ends at entry {last}")
    with progress(options, "restoring the state", 0, "entries") as bar:
        bar.finish(replay.restore())
    state = replay.state
    if (until is not None and until < state.index) or (
        until_ms is not None and until_ms < state.journal.unix(state.time)
    ):
        raise _TooEarly(
            f"the state before {_when(state)} is no longer available: the log was compacted. "
            "Try another member, or read a backup with `folkmoot export --backup FILE`"
        )
    with progress(options, "applying the log", member.log_entries, "entries") as bar:
        try:
            for batch in replay.apply(until):
                deciding = batch.last_index if exclusive else batch.first_index
                is_past_end = until is not None and deciding > until
                if is_past_end or (until_ms is not None and _unix_ms(state, batch) > until_ms):
                    if until_ms is not None and not state.index:
                        begins = clock(_unix_ms(state, batch) / 1000)
                        raise UsageError(f"the log begins later than that, with entry 1, {begins}")
                    break
                bar.update(batch.first_index - member.store.compaction.index)
        except EntryFault as error:
            earlier = f"--before {error.index}" if exclusive else f"--until {error.index - 1}"
            raise UsageError(
                f"{error}: `folkmoot log check` shows the cause, and {earlier} "
                "shows the state before it"
            ) from error
    for warning in replay.warnings:
        options.notice(f"warning: {warning}")
    options.notice(f"as of {_when(state)}")
    return state


def _unix_ms(state: Multiplexer, batch: Batch) -> int:
    """Return the Unix time of the next batch, in milliseconds.

    A new leader's first batch still has the log time from before the outage, so the wall-clock time
    in its INITIALIZE entry is used if there is one.
    """
    first = batch.groups[0]
    recorded_ms = decode_initialize(first)[1] if first.kind == Kind.INITIALIZE else 0
    return recorded_ms or state.journal.unix(batch.log_time)


def _when(state: Multiplexer) -> str:
    return f"entry {state.index}, {clock(state.journal.unix(state.time) / 1000)}"


class PastClient(Client):
    """A client without a session that serves reads from a replayed state, and rejects commands."""

    def __init__(self, past: Multiplexer) -> None:
        super().__init__()
        self._past = past

    @property
    def state(self) -> ConnectionState:
        """Always CONNECTED, because the replayed state is in this process."""
        return ConnectionState.CONNECTED

    def read(self, call: Query) -> None:
        """Answer a read."""
        try:
            answer = self._past.query(0, unpack(call.encode()), LOCAL)
            call.value = unpack(pack(answer))
        except CommandError as error:
            call.error = error
        call.index = self._past.index
        call.finished()

    def issue(self, call: Command) -> NoReturn:
        """Refuse a command."""
        raise UsageError(f"{call.target!r}: replayed state is read-only and cannot be waited on")

    async def admin(self, operation: str, *args: object, timeout: Duration | None = None) -> Any:
        """Serve `explain` from the replayed state. Other operations raise UsageError."""
        if operation != "explain":
            raise UsageError(f"{operation!r} requires a running cluster and cannot be replayed")
        (name,) = args
        return self._past.explain(str(name))

    def expire_after(self, pending: Pending, timeout_s: float) -> None:
        """Set no timeout, because every call completes immediately."""


def past_cluster(state: Multiplexer) -> Cluster:
    """Return a read-only `Cluster` that serves `state`."""
    return Cluster([], None, client=PastClient(state))
