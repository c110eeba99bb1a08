"""Checks that a data directory's machines are registered, without loading its state.

It takes no lock, runs no machine and needs little memory, so it is safe beside a running server.
"""

from __future__ import annotations

from collections import deque

from folkmoot.core.config import NodeConfig
from folkmoot.core.protocol.codec import unpack
from folkmoot.core.protocol.fault_record import Fault
from folkmoot.core.protocol.levels import check_known
from folkmoot.core.protocol.snapshot_data import RecordKind
from folkmoot.core.state.machine import Registry
from folkmoot.core.state.machine_faults import MachineMissing, Unserved
from folkmoot.core.state.multiplexer import Multiplexer
from folkmoot.core.state.resources.resource_types import UnknownType
from folkmoot.core.state.restore import BROKEN_FIELDS
from folkmoot.runtime import data_layout
from folkmoot.server.missing_machines import MissingMachines
from folkmoot.server.storage.disk.files import DirectoryFiles
from folkmoot.server.storage.keyring import Keyring
from folkmoot.server.storage.log_store import LogStore
from folkmoot.server.stored_members import read_store, stored_members


def check_machines(config: NodeConfig, registry: Registry) -> None:
    """Raise MachineMissing if the data in `config.data_dir`, if any, needs another machine.

    Raises ConfigError if it needs a later version, and StorageError if it cannot be read.
    """
    if config.data_dir is None or not data_layout.is_data_directory(config.data_dir):
        return
    files = DirectoryFiles(config.data_dir, Keyring.load(config.storage.keyring))
    read_store(files, config.storage, lambda store: _check(store, config, registry))


def _check(store: LogStore, config: NodeConfig, registry: Registry) -> None:
    empty = Multiplexer(registry, config.limits)
    if store.compaction.index:
        _check_snapshot(store, empty)
    missing = MissingMachines(empty)
    deque(missing.reading(store.batches(store.compaction.index + 1)), maxlen=0)
    missing.check(store.known_faults)
    check_known(stored_members(store).levels, registry.levels, "this data directory")


def _check_snapshot(store: LogStore, empty: Multiplexer) -> None:
    """Check the types of the snapshot's intact resources."""
    source, missing = store.snapshot.read_back(), []
    quarantined = {one.resource_id for one in store.known_faults}
    for kind, number, data in source.records():
        if kind == RecordKind.RESOURCE and number not in quarantined:
            _, name, type_name, version, *_ = fields = unpack(data)
            try:
                if len(fields) != BROKEN_FIELDS:
                    empty.directory.types.check_type(type_name, version)
            except UnknownType as error:
                fault = Fault.unserved(number, number)
                missing.append(Unserved(name, type_name, error.here, fault))
    if missing:
        raise MachineMissing(missing)
