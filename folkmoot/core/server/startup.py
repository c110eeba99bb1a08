"""Starting again from the disk: the snapshot becomes the state, the log behind it consensus's.

What it is: the one place that puts together what a server begins with. What it is not: the reading
itself (`core/state/restore.py`, `storage/snapshot_store.py`), nor the applying of the log behind
the snapshot, which the loop does as it always does.

Who drives it: `core/server/server.py` and the simulator, step by step, as a large state takes
seconds.
"""

from __future__ import annotations

from collections.abc import Generator
from random import Random
from typing import TypeVar

from folkmoot.core.config import NodeConfig, with_replicated_limits
from folkmoot.core.protocol.batch import Batch
from folkmoot.core.raft import Configuration, HardState, Raft
from folkmoot.core.raft.log import LogView
from folkmoot.core.raft.membership import from_batch
from folkmoot.core.raft.quorum import Quorums
from folkmoot.core.server.missing_machines import MissingMachines
from folkmoot.core.snapshot.bootstrap import Bootstrap
from folkmoot.core.snapshot.compaction_policy import decode_members
from folkmoot.core.state.fault_votes import Reports
from folkmoot.core.state.machine import Registry
from folkmoot.core.state.multiplexer import Multiplexer
from folkmoot.core.storage.log_store import LogStore
from folkmoot.core.types import NodeId

R = TypeVar("R", bound=Raft)
M = TypeVar("M", bound=Multiplexer)


def restored(
    store: LogStore, config: NodeConfig, registry: Registry, kind: type[M]
) -> Generator[tuple[int, int | None], None, tuple[M, Configuration]]:
    """Make the state and the members as of the compaction index, under the cluster's own limits.

    Yields how many entries are restored, and of how many, once that is known. Raises
    StorageCorrupt, or MachineMissing where a resource's type is not registered.
    """
    bootstrap = Bootstrap.decode(store.identity.bootstrap)
    limits = with_replicated_limits(config.limits, bootstrap.limits)
    configuration = bootstrap.configuration
    if not store.identity.is_founded:  # nobody votes yet (core/replica/membership/founding.py)
        configuration = Configuration(members=configuration.members, levels=configuration.levels)
    if not store.compaction.index:
        fresh = kind(registry, limits)
        fresh.levels = configuration.levels
        fresh.foresee(store.known_faults)
        return fresh, configuration
    source = store.snapshot.read_back()
    steps = kind.restoring(registry, limits, source, store.known_faults)
    multiplexer: M | None = None
    while multiplexer is None:
        try:
            yield next(steps), source.live_count
        except StopIteration as end:
            multiplexer = end.value
    store.snapshot.loaded(source)
    saved = decode_members(source.configuration)
    # The list of the beginning stands in full in the bootstrap, also where that was a restore.
    return multiplexer, saved if saved.index else configuration


def recovered_raft(
    store: LogStore,
    config: NodeConfig,
    configuration: Configuration,
    state: Multiplexer,
    kind: type[R],
    *,
    rng: Random,
    now: float,
    reports: Reports,
) -> R:
    """Make consensus as it was: the term and the vote, and the log from where it starts.

    What members say in the log of machines that failed is counted in `reports`, and `state`, to
    which the log is to be applied, is told. Raises MachineMissing where the log makes resources
    whose type is not registered.
    """
    hard_state, start = store.hard_state, store.start
    voted_for = None if hard_state.voted_for is None else NodeId(hard_state.voted_for)
    missing = MissingMachines(state)
    batches = missing.reading(store.batches(start.index + 1))
    raft = kind(
        node_id=config.node_id,
        config=config.raft,
        configuration=configuration,
        hard_state=HardState(hard_state.term, voted_for),
        log=LogView.recovered(
            start.index,
            start.term,
            reports.reading(batches, configuration.quorums, quorums_of),
            start_log_time=start.log_time,
            cache_bytes=config.raft.cache_bytes,
        ),
        committed_index=store.compaction.index,
        rng=rng,
        now=now,
    )
    missing.check([*store.known_faults, *reports.faults()])
    state.foresee(reports.faults())
    if raft.configuration.is_alone(config.node_id):  # else what is old may be uncommitted
        state.expect(reports.settled, reports.told())
    return raft


def quorums_of(batch: Batch) -> Quorums:
    """Return who votes from a batch on that holds a configuration."""
    return from_batch(batch).quorums
