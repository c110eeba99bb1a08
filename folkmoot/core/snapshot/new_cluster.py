"""A new cluster made from a backup: what it takes over, and what is new.

Pure: no I/O, no clock, no randomness. `storage/backups/restored_directory.py` writes it down, for
one member at a time; everything here is the same for all of them.

    cluster id    new, so that no member of the old cluster is ever taken for one of the new, nor
                  the other way round (bugs K7): the members agree on it when they start for the
                  first time, as those of any new cluster do (core/replica/membership/founding.py)
    members       those of the new configuration
    epoch         one more than in the backup
    index         moved up by the BUMP: tokens and versions are indexes, and those that the old
                  cluster handed out after the backup was made must stay below all new ones
    sessions      all end, with their locks and subscriptions: by the first entry of the log, which
                  is in every member's log from the beginning, and is applied like any other

    1. backup at 100; the old cluster grants a lock with token 150, which a store outside has seen.
    2. restored with no bump: the new cluster grants the same lock with token 120.
    3. that store refuses the new holder, for ever, and takes the old one, should it still live.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Mapping, Sequence

import attrs

from folkmoot.core import lazy_attrs
from folkmoot.core.config import Member, replicated_limits
from folkmoot.core.errors import StorageCorrupt
from folkmoot.core.protocol.batch import Batch, encode_batch
from folkmoot.core.protocol.levels import PROGRAM, calls_of, level_of
from folkmoot.core.protocol.log_write import LogPoint
from folkmoot.core.protocol.snapshot_data import RecordKey, RecordKind
from folkmoot.core.protocol.snapshot_files import ArchiveTable
from folkmoot.core.raft import Configuration
from folkmoot.core.snapshot.bootstrap import Bootstrap
from folkmoot.core.state.multiplexer import Multiplexer
from folkmoot.core.state.restore import encode_core
from folkmoot.core.state.sessions.table import encode_restored
from folkmoot.transport.codec import pack

BUMP = 1_000_000_000
"""More entries than a cluster takes in a week of 1,600 a second."""
RECOVERY_BUMP = 300_000_000
"""For `folkmoot recover`: after three of these, BUMP still suffices for an older backup."""
BUMP_MAX = 1 << 48
DISCARDED_LEVEL = 6
"""From this level, the core record lists the revisions that each bump has skipped."""


@lazy_attrs.frozen
class Beginning:
    """The beginning of each member's directory, beside the files of the backup."""

    point: LogPoint
    """What the snapshot speaks for in the new cluster."""
    epoch: int
    restore_id: bytes
    """Names this restore: the backup, the epoch and where it begins. Equal on all members."""
    bootstrap: bytes
    """The new members, and the limits that the cluster keeps to."""
    records: Mapping[RecordKey, bytes]
    """These take the place of the backup's."""
    batch: Batch
    """The first of the log, already durable everywhere."""


def beginning(
    table: ArchiveTable,
    archive_id: bytes,
    state: Multiplexer,
    members: Iterable[Member],
    cluster: str,
    bump: int,
    succeeds: Sequence[bytes] = (),
) -> Beginning:
    """Say how a cluster of these members and this name begins, with the `state` of the backup.

    `succeeds` are the ids of clusters whose members are to stop if they come back.

    Raises StorageCorrupt where backup and state do not agree.
    """
    point = table.point
    if (state.index, state.time) != (point.index, point.log_time):
        raise StorageCorrupt(f"a backup of {point} holds a state of {state.index}, {state.time}")
    assert 1 <= bump <= BUMP_MAX, f"a bump of {bump}"
    first = LogPoint(point.index + bump, point.term, point.log_time)
    epoch = table.epoch + 1
    level = level_of(state.levels, PROGRAM)
    calls = state.directory.level_rules.calls_at(level, calls_of(state.directory.calls()))
    configuration = attrs.evolve(Configuration.bootstrap(members), levels=state.levels, calls=calls)
    discarded = [[point.index, first.index]] if level >= DISCARDED_LEVEL else []
    core = encode_core(
        first.index,
        state.time,
        state.sessions,
        state.epoch,
        state.levels,
        state.unix_offset,
        discarded,
    )
    records: dict[RecordKey, bytes] = {
        (RecordKind.CORE, 0): core,
        (RecordKind.CONFIGURATION, 0): pack([configuration.index, configuration.encode()]),
    }
    batch = encode_batch(first.term + 1, first.index + 1, first.log_time, [encode_restored(epoch)])
    limits = replicated_limits(state.limits)
    bootstrap = Bootstrap(configuration, limits, cluster, succeeds).encode()
    named = pack(["folkmoot restore", archive_id, epoch, first.index])
    restore_id = hashlib.sha256(named).digest()[:16]
    return Beginning(first, epoch, restore_id, bootstrap, records, batch)
