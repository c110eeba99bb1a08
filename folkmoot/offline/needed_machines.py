"""Checks that a data directory's machines are registered, without loading its state.

It takes no lock, runs no machine and needs little memory, so it is safe beside a running server.
"""

from __future__ import annotations

from contextlib import closing, suppress

from folkmoot.core.config import NodeConfig
from folkmoot.core.errors import StorageError
from folkmoot.core.protocol.batch import FLAG_CONFIGURATION
from folkmoot.core.protocol.fault_record import Fault
from folkmoot.core.protocol.levels import check_known
from folkmoot.core.protocol.snapshot_data import RecordKind
from folkmoot.core.raft.membership import effective
from folkmoot.core.server.missing_machines import MissingMachines
from folkmoot.core.snapshot.bootstrap import Bootstrap
from folkmoot.core.snapshot.compaction_policy import decode_members
from folkmoot.core.state.machine import Registry
from folkmoot.core.state.machine_faults import MachineMissing, Unserved
from folkmoot.core.state.multiplexer import Multiplexer
from folkmoot.core.state.resources.resource_types import UnknownType
from folkmoot.core.state.restore import BROKEN_FIELDS
from folkmoot.core.storage import layout
from folkmoot.core.storage.backups.live_copy import current_manifest
from folkmoot.core.storage.backups.rescue_folder import replay_manifest
from folkmoot.core.storage.disk.files import DirectoryFiles
from folkmoot.core.storage.disk.memory import MemoryFiles
from folkmoot.core.storage.disk.scratch_copy import OverlayFiles
from folkmoot.core.storage.keyring import Keyring
from folkmoot.core.storage.log_store import LogStore
from folkmoot.core.storage.metadata.manifest import replace_manifest
from folkmoot.transport.codec import unpack

_ATTEMPTS = 5
"""An attempt can fail because a running server changes the files while they are read."""


def check_machines(config: NodeConfig, registry: Registry) -> None:
    """Raise MachineMissing if the data in `config.data_dir`, if any, needs another machine.

    Raises ConfigError if it needs a later version, and StorageError if it cannot be read.
    """
    if config.data_dir is None or not layout.is_data_directory(config.data_dir):
        return
    files = DirectoryFiles(config.data_dir, Keyring.load(config.storage.keyring))
    for _ in range(_ATTEMPTS - 1):
        with suppress(StorageError):
            _check(files, config, registry)
            return
    _check(files, config, registry)


def _check(files: DirectoryFiles, config: NodeConfig, registry: Registry) -> None:
    with closing(OverlayFiles(files, MemoryFiles())) as overlay:
        replace_manifest(overlay, replay_manifest(current_manifest(files)))
        store, empty = LogStore(overlay, config.storage, None), Multiplexer(registry, config.limits)
        members = Bootstrap.decode(store.identity.bootstrap).configuration
        if store.compaction.index:
            saved = decode_members(_check_snapshot(store, empty))
            members = saved if saved.index else members
        missing = MissingMachines(empty)
        log = missing.reading(store.batches(store.compaction.index + 1))
        members = effective(members, [one for one in log if one.flags & FLAG_CONFIGURATION])
        missing.check(store.known_faults)
        check_known(members.levels, registry.levels, "this data directory")


def _check_snapshot(store: LogStore, empty: Multiplexer) -> bytes:
    """Check the types of the snapshot's intact resources, and return its encoded members."""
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
    return source.configuration
