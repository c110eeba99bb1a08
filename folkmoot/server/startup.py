"""Builds a replica from a store, for the server and the simulator.

The snapshot becomes the state, and the log goes to Raft. The entries after the snapshot are
applied later. Restoring a large state takes seconds, so it runs in steps that yield progress.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable, Mapping
from typing import Any, TypeVar

from folkmoot.core import lazy_attrs
from folkmoot.core.config import NodeConfig
from folkmoot.core.diagnostics.status import DeadLink
from folkmoot.core.protocol.batch import Batch
from folkmoot.core.protocol.levels import check_known
from folkmoot.core.raft import Configuration, HardState, Raft
from folkmoot.core.raft.log import LogView
from folkmoot.core.raft.membership import from_batch
from folkmoot.core.raft.quorum import Quorums
from folkmoot.core.replica.ports import PeerPort, StoragePort
from folkmoot.core.replica.replica import Replica
from folkmoot.core.snapshot.bootstrap import Bootstrap
from folkmoot.core.snapshot.compaction_policy import decode_members
from folkmoot.core.state.machine import Registry
from folkmoot.core.state.machine_faults.votes import Reports
from folkmoot.core.state.multiplexer import Multiplexer
from folkmoot.core.types import NodeId
from folkmoot.server.applied_log import expect_success, note_finished
from folkmoot.server.missing_machines import MissingMachines
from folkmoot.server.storage.log_store import LogStore

M = TypeVar("M", bound=Multiplexer)


@lazy_attrs.frozen
class Environment:
    """The storage, network, clocks and host details that a replica gets from outside.

    The server and the simulator each supply their own. The defaults report nothing about the host.
    """

    storage: StoragePort
    peers: PeerPort
    clock: Callable[[], float]
    new_raft: Callable[..., Raft]
    """Creates the `Raft` instance from all its arguments except `rng`, which it supplies."""
    trace: Callable[[Any], None]
    state_type: type[Multiplexer] = Multiplexer
    new_reports: Callable[[], Reports] = Reports
    unix_ms: Callable[[], int] = lambda: 0
    boot_id: bytes = b""
    memory_gauge: Callable[[int], Callable[[], int | None]] | None = None
    """Creates `Replica.free_memory`, given `MemoryBudget.plenty_bytes`."""
    running_processes: Callable[[Iterable[bytes]], set[bytes] | None] | None = None
    has_workers: Callable[[], bool] | None = None
    """Tells whether an application of this release has the shared directory open."""
    begins_call_list: bool = False
    is_persistent: bool = False
    version: str = ""
    self_report: Callable[[], Mapping[str, object]] = dict
    dead_links: Callable[[], list[DeadLink]] = list
    report_slow: Callable[[str], None] = lambda _: None


def build_replica(
    store: LogStore, config: NodeConfig, registry: Registry, environment: Environment
) -> Generator[tuple[int, int | None], None, Replica]:
    """Build a replica from the store's snapshot and log, yielding the restore's progress.

    Raises ConfigError if the data needs a later release or different state machines.
    """
    state, configuration = yield from restored(store, config, registry, environment.state_type)
    raft = _recover_raft(store, config, configuration, state, environment)
    check_known(raft.configuration.levels, registry.levels, "this data directory")
    raft.state.unix_ms = environment.unix_ms
    replica = Replica(
        config=config,
        identity=store.identity,
        raft=raft,
        multiplexer=state,
        storage=environment.storage,
        peers=environment.peers,
        clock=environment.clock,
        is_persistent=environment.is_persistent,
    )
    replica.local.trace, replica.timings.report = environment.trace, environment.report_slow
    replica.router.boot_id = environment.boot_id
    replica.member_types.begins_list = environment.begins_call_list
    replica.report.version, replica.report.dead_links = environment.version, environment.dead_links
    replica.report.self_report = environment.self_report
    if environment.running_processes is not None:
        replica.processes.running = environment.running_processes
    if environment.has_workers is not None:
        replica.workers.are_present = environment.has_workers
    if environment.memory_gauge is not None:
        replica.free_memory = environment.memory_gauge(replica.space.memory.plenty_bytes)
    return replica


def restored(
    store: LogStore, config: NodeConfig, registry: Registry, kind: type[M]
) -> Generator[tuple[int, int | None], None, tuple[M, Configuration]]:
    """Restore the state and members from the snapshot, using the cluster's stored limits.

    Yields (entries restored, total entries or None if not known yet). Raises StorageCorrupt, or
    MachineMissing if a resource's type is not registered.
    """
    bootstrap = Bootstrap.decode(store.identity.bootstrap)
    limits = bootstrap.limits_for(config.limits)
    configuration = bootstrap.configuration
    if not store.identity.is_founded:  # no voters until the members agree to form the cluster
        configuration = Configuration(members=configuration.members, levels=configuration.levels)
    if not store.compaction.index:
        fresh = kind(registry, limits)
        fresh.levels = configuration.levels
        fresh.add_known_faults(store.known_faults)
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
    # An index of 0 means that the configuration has never changed. Use the bootstrap record then,
    # which has the complete initial configuration, even in a cluster restored from a backup.
    return multiplexer, saved if saved.index else configuration


def _recover_raft(
    store: LogStore,
    config: NodeConfig,
    configuration: Configuration,
    state: Multiplexer,
    environment: Environment,
) -> Raft:
    """Recover the term, vote and log, and tell `state` about the machine faults that are logged.

    Raises MachineMissing if the log creates a resource whose type is not registered.
    """
    hard_state, start = store.hard_state, store.start
    voted_for = None if hard_state.voted_for is None else NodeId(hard_state.voted_for)
    missing, reports = MissingMachines(state), environment.new_reports()
    batches = missing.reading(store.batches(start.index + 1))
    raft = environment.new_raft(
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
        now=environment.clock(),
    )
    missing.check([*store.known_faults, *reports.faults()])
    state.add_known_faults(reports.faults())
    expect_success(state, store, reports, is_sole=raft.configuration.is_alone(config.node_id))
    note_finished(state, store, reports)
    return raft


def quorums_of(batch: Batch) -> Quorums:
    """Return the quorums that a configuration batch establishes."""
    return from_batch(batch).quorums
