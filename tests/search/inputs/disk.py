"""Targets for what is read from files: data directories, snapshots and backups."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterator, Mapping

from folkmoot.core.config import LimitsConfig, with_replicated_limits
from folkmoot.core.errors import ConfigError, StorageCorrupt, StorageError, UsageError
from folkmoot.core.protocol.codec import pack
from folkmoot.core.protocol.snapshot_data import Items
from folkmoot.core.snapshot.bootstrap import Bootstrap
from folkmoot.core.snapshot.compaction_policy import decode_members
from folkmoot.core.snapshot.contents import survey
from folkmoot.core.state.machine_faults import MachineFault
from folkmoot.core.state.multiplexer import Multiplexer
from folkmoot.server.storage.backups.backup_file import Backup, BackupResource, BackupWriter
from folkmoot.server.storage.backups.encrypted_backup import decrypting, encrypting
from folkmoot.server.storage.examination import examine
from folkmoot.server.storage.keyring import Key, Keyring
from folkmoot.server.storage.log_store import LogStore
from folkmoot.server.storage.metadata.hard_state import HardStateFile
from folkmoot.server.storage.metadata.known_faults import read_known_faults, write_known_faults
from folkmoot.server.storage.metadata.manifest import decode_manifest, encode_manifest
from folkmoot.server.storage.snapshots.snapshot_blocks import Record
from tests.search.inputs.samples import FAULT, recording
from tests.search.inputs.target import Unusable, rows, target
from tests.support.core.members import REGISTRY, STORAGE, finish
from tests.support.storage.faulty_files import FaultyFiles
from tests.support.storage.golden import golden_compacted_disk, golden_disk
from tests.support.storage.harness import Log, batches

KEY = Key(bytes(range(32)))
KEYRING = Keyring([KEY])
_PIECE = re.compile(rb"(.+?)(\0{64,}|\Z)", re.DOTALL)
_FILE_NAME = re.compile(r"((log|prefix)/)?\w[\w.]*")
_ZEROS_MAX = 1 << 14


def _pack_files(files: Mapping[str, bytes]) -> bytes:
    """Make an input of files. Padding is only counted, so that mutations hit what is read."""
    return pack(
        [
            (name, piece, len(zeros))
            for name, data in sorted(files.items())
            for piece, zeros in _PIECE.findall(data)
        ]
    )


def _unpack_files(data: bytes) -> FaultyFiles:
    files: dict[str, bytes] = {}
    for name, piece, zeros in rows(data, str, bytes, int):
        if not 0 <= zeros <= _ZEROS_MAX or not _FILE_NAME.fullmatch(name):
            raise Unusable
        files[name] = files.get(name, b"") + piece + bytes(zeros)
    return FaultyFiles(files, KEYRING)


@target(lambda: [recording().files["MANIFEST"], golden_disk()["MANIFEST"]], StorageError)
def manifest(data: bytes) -> None:
    found = decode_manifest(data)
    assert decode_manifest(encode_manifest(found)) == found


@target(
    lambda: [decode_manifest(recording().files["MANIFEST"]).bootstrap], StorageCorrupt, ConfigError
)
def bootstrap(data: bytes) -> None:
    found = Bootstrap.decode(data)
    with_replicated_limits(LimitsConfig(), found.limits)
    found.encode()


@target(
    lambda: [_pack_files({"hard_state": golden_disk()["hard_state"]})], StorageError, has_state=True
)
def hard_state(data: bytes) -> None:
    files = _unpack_files(data)
    first, second = HardStateFile.load(files), HardStateFile.load(files)
    assert (second.slot, second.repaired) == (first.slot, "")


def _known_faults() -> Iterator[bytes]:
    for files in (FaultyFiles(), FaultyFiles(keyring=KEYRING)):
        write_known_faults(files, [FAULT])
        yield files.read("known_faults")


@target(_known_faults, StorageError)
def known_faults(data: bytes) -> None:
    for fault in read_known_faults(FaultyFiles({"known_faults": data}, KEYRING)):
        assert [*map(type, fault.pack())] == [int, int, str, str], fault


def _directories() -> Iterator[bytes]:
    encrypted = FaultyFiles(keyring=KEYRING)
    Log(encrypted).commit(batches(1, 3), term=1)
    return map(_pack_files, (golden_disk(), golden_compacted_disk(), encrypted.contents()))


@target(_directories, StorageError, has_state=True)
def data_directory(data: bytes) -> None:
    """Recovery, then all segments and snapshot files: a log that opens has no gap."""
    store = LogStore.open(_unpack_files(data), STORAGE, None)
    index = store.start.index
    for batch in store.batches(index + 1):
        assert batch.first_index == index + 1
        index = batch.last_index
    assert index == store.last_index
    if store.compaction.index:
        source = store.snapshot.read_back()
        list(source.records())
        list(source.items())


@target(_directories, StorageError, has_state=True)
def examination(data: bytes) -> None:
    """What `folkmoot log check` reads."""
    list(examine(_unpack_files(data)))


def _backup(*, is_encrypted: bool = False) -> bytes:
    files, archive = FaultyFiles(), recording().archive
    output = encrypting(files, KEY.public, {}) if is_encrypted else files
    writer = BackupWriter(output, "partial", archive.encoded)
    for number, one in enumerate(archive.table.files):
        writer.append(number, archive.read(number, 0, one.entry.end))
    writer.finish("backup", "today", "a test", 1, [BackupResource(3, "a", "map", 1, 7, 900)])
    return files.read("backup")


def _open_backup(data: bytes) -> Backup:
    found = Backup.open(decrypting(FaultyFiles({"backup": data}, KEYRING), "backup"), "backup")
    finish(found.verify())
    return found


@target(lambda: [_backup()[:-32]], StorageError, UsageError, MachineFault, has_state=True)
def backup(data: bytes) -> None:
    """The input lacks the final hash, which is added here."""
    found = _open_backup(data + hashlib.sha256(data).digest())
    finish(survey(found.source()))
    source = found.source()
    finish(Multiplexer.restoring(REGISTRY, LimitsConfig(), source))
    decode_members(source.configuration)


@target(lambda: [_backup(), _backup(is_encrypted=True)], StorageError)
def damaged_backup(data: bytes) -> None:
    """Here hashes and encryption notice the change, and the reader looks for where it is."""
    _open_backup(data)


class _Records:
    """A snapshot without items."""

    def __init__(self, data: bytes) -> None:
        self._records = rows(data, int, int, bytes)

    def records(self) -> Iterator[Record]:
        return iter(self._records)

    def items(self) -> Iterator[Items]:
        return iter(())


def _records() -> list[bytes]:
    return [pack(list(_open_backup(_backup()).source().records()))]


@target(_records, StorageCorrupt, UsageError, MachineFault, has_state=True)
def snapshot_records(data: bytes) -> None:
    finish(Multiplexer.restoring(REGISTRY, LimitsConfig(), _Records(data)))
