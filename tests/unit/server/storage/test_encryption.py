"""Encryption at rest: damage, forgery, wrong keys, crashes, rotation, transfers and backups."""

from __future__ import annotations

import itertools
import struct
import zlib
from collections.abc import Iterator
from pathlib import Path
from random import Random

import pytest

from folkmoot.core.errors import StorageCorrupt
from folkmoot.core.protocol.fault_record import Fault
from folkmoot.server.storage.backups import encrypted_backup
from folkmoot.server.storage.backups.backup_file import Backup, BackupWriter
from folkmoot.server.storage.backups.encrypted_backup import decrypting, encrypting
from folkmoot.server.storage.cipher import FORGED
from folkmoot.server.storage.examination import examine
from folkmoot.server.storage.keyring import NO_KEYS, Key, KeyMissing, Keyring
from folkmoot.server.storage.log.segment import HEADER_BYTES, RECORD_BYTES, encode_record
from folkmoot.server.storage.log_store import LogStore
from folkmoot.server.storage.metadata.known_faults import write_known_faults
from tests import ROOT
from tests.support.storage.crash_points import FIRST, SCENARIOS, A, Step, check
from tests.support.storage.faulty_files import FaultyFiles, PowerCut
from tests.support.storage.harness import Log, batch, batches, open_log
from tests.support.storage.history import Compactor, Contents, contents, equal
from tests.support.storage.nonces import watched_nonces
from tests.support.storage.transfers import Source, begun, install, receive

OLD_KEY, NEW_KEY = Key(b"o" * 32), Key(b"n" * 32)
OLD, NEW, BOTH = Keyring([OLD_KEY]), Keyring([NEW_KEY]), Keyring([OLD_KEY, NEW_KEY])
FAULT = Fault(3, 1, "on_deadline('planted')", "raised KeyError")
GOLDEN = ROOT / "tests/data/golden/encrypted.txt"


@pytest.fixture(autouse=True)
def no_nonce_twice() -> Iterator[None]:
    with watched_nonces():
        yield


def filled(keyring: Keyring) -> tuple[FaultyFiles, Compactor, Source]:
    """Make a disk with a file of each kind."""
    files = FaultyFiles(keyring=keyring)
    compactor = begun(1, files, record_bytes=30, kinds=("set",))
    compactor.write(2, value_bytes=16)
    compactor.compact()
    archive = compactor.store.archive()
    assert archive is not None
    write_known_faults(files, [FAULT])
    return files, compactor, Source(compactor, archive, compactor.history.expected())


def started(files: FaultyFiles) -> tuple[LogStore, Contents]:
    store = open_log(files)
    source = store.snapshot.read_back()
    found = contents(source)
    store.snapshot.loaded(source)
    return store, found


def flipped(data: bytes, at: int) -> bytes:
    return data[:at] + bytes([data[at] ^ 1 << at % 8]) + data[at + 1 :]


@pytest.mark.parametrize("keyring", [NO_KEYS, OLD])
def test_only_a_plain_disk_shows_what_was_planted(keyring: Keyring) -> None:
    disk = filled(keyring)[0].contents()
    shown = [name for name, data in disk.items() if b"." * 16 in data or b"planted" in data]
    assert len(shown) == (0 if keyring.keys else 3)


@pytest.mark.slow
@pytest.mark.rotating
def test_a_flipped_bit_in_every_byte_is_found() -> None:
    files, compactor, _ = filled(OLD)
    compactor.write()
    compactor.store.close()
    disk, active = files.contents(), compactor.store._log.active
    names = disk.keys() - {"MANIFEST", "hard_state"}
    assert len(names) == 5
    for name in names:
        for at in range(len(disk[name])):
            damaged = FaultyFiles(disk | {name: flipped(disk[name], at)}, OLD)
            if name == active.name and at >= active.end:  # the mark, and zeros: nothing is lost
                found = open_log(damaged).recovered
                assert (bool(found.torn_tail), found.last_index) == (True, active.last_index)
            else:
                with pytest.raises(StorageCorrupt, match=name):
                    started(damaged)


def test_a_last_record_that_is_forged_with_right_checksums_is_no_torn_tail() -> None:
    files = FaultyFiles(keyring=OLD)
    log = Log(files)
    log.commit([batch(1)], term=1)
    active = log.store._log.active
    real = files.read(active.name)[HEADER_BYTES + RECORD_BYTES + 8 : active.end]
    for at in range(len(real)):
        body = flipped(real, at)
        envelope = struct.pack("<II", 8 + len(body), zlib.crc32(body)) + body
        frame, _ = encode_record(active.tag, active.tag, 0, envelope)
        forged = FaultyFiles(files.contents(), OLD)
        forged.write(active.name, HEADER_BYTES, frame + envelope)
        assert [*examine(forged)][-1].is_damaged
        with pytest.raises(StorageCorrupt, match="authentication fails"):
            open_log(forged)


def test_a_record_is_bound_to_its_offset_its_file_and_its_header() -> None:
    cipher = OLD.new_cipher(b"header")
    envelope = cipher.encrypt(512, b"data")
    assert OLD.cipher(b"header", cipher.stamp, "").decrypt(512, envelope) == b"data"
    assert cipher.decrypt(513, envelope) == FORGED
    assert OLD.new_cipher(b"header").decrypt(512, envelope) == FORGED
    assert OLD.cipher(b"other", cipher.stamp, "").decrypt(512, envelope) == FORGED


@pytest.mark.parametrize("count", [0, 1, 30])
@pytest.mark.parametrize("keyring", [NO_KEYS, NEW])
def test_a_wrong_or_missing_key_refuses_and_changes_nothing(keyring: Keyring, count: int) -> None:
    files = FaultyFiles(keyring=OLD)
    Log(files).commit(batches(1, count, size_bytes=300), term=1)
    other = FaultyFiles(files.contents(), keyring)
    with pytest.raises(KeyMissing, match=f"encrypted with key {OLD_KEY.id}"):
        open_log(other)
    with pytest.raises(KeyMissing):
        list(examine(other))
    assert other.contents() == files.contents()


@pytest.mark.slow
@pytest.mark.parametrize("survive", [0.0, 0.5, 1.0])
@pytest.mark.parametrize("name", SCENARIOS)
def test_crash_at_every_operation(name: str, survive: float) -> None:
    for at in itertools.count(1):
        files = FaultyFiles(keyring=OLD)
        log, step = Log(files), SCENARIOS[name][0]
        log.commit(FIRST, term=A.term, vote=A.voted_for)
        files.cut_power_at = files.operations + at
        try:
            for step in SCENARIOS[name]:
                step.act(log)
        except PowerCut:
            files.crash(Random(at), survive)
            check(files, step)
        else:
            assert at > 2
            return


def test_starts_without_writes_leave_no_segments_behind() -> None:
    files = FaultyFiles(keyring=OLD)
    Log(files).commit(FIRST, term=A.term, vote=A.voted_for)
    for _ in range(5):
        files.kill()
        open_log(files).close()
    assert len(files.list("log")) == 2
    check(files, Step(lambda _: None, [FIRST]))


@pytest.mark.slow
@pytest.mark.parametrize("survive", [0.0, 0.5, 1.0])
@pytest.mark.parametrize("before", [NO_KEYS, OLD])
@pytest.mark.rotating
def test_crash_at_every_operation_of_a_rotation(before: Keyring, survive: float) -> None:
    def rotate(files: FaultyFiles, compactor: Compactor) -> None:
        compactor.store = store = started(files)[0]
        if store.wants_cleaning():
            compactor.compact()
        store.trim(store.trim_target(1 << 30, 1 << 30, None) or 0)
        store.sweep()
        assert list(store.bytes_by_key()) == [NEW_KEY.id]

    at, was_cut = 0, True
    while was_cut:
        at += 1
        old, compactor, source = filled(before)
        files = FaultyFiles(old.contents(), BOTH)
        files.cut_power_at = at
        try:
            rotate(files, compactor)
            was_cut = False
        except PowerCut:
            files.crash(Random(at), survive)
            rotate(files, compactor)
        store, found = started(FaultyFiles(files.contents(), NEW))
        assert equal(found, source.expected)
        assert store.known_faults == [FAULT]
        assert b"." * 16 not in b"".join(files.contents().values())
    assert at > 30


def test_a_snapshot_under_a_newer_key_is_read_once_the_file_has_that_key(tmp_path: Path) -> None:
    path, source = tmp_path / "keys", filled(BOTH)[2]
    path.touch(0o600)
    path.write_text(OLD_KEY.line())
    store = begun(2, FaultyFiles(keyring=Keyring.load(str(path)))).store
    receive(store.incoming, source, 100)
    with pytest.raises(KeyMissing, match=NEW_KEY.id):
        install(store, source, 2)
    path.write_text(OLD_KEY.line() + NEW_KEY.line())
    install(store, source, 2)
    assert store.stale_index() == source.index


def saved(source: Source) -> bytes:
    files, archive = FaultyFiles(), source.archive
    view = encrypting(files, NEW_KEY.public, dict(archive.file_keys))
    writer = BackupWriter(view, "partial", archive.encoded)
    for number, one in enumerate(archive.table.files):
        writer.append(number, archive.read(number, 0, one.entry.end))
    assert equal(contents(writer.source()), source.expected)
    writer.finish("backup", "today", "planted", 0, [])
    files.crash(Random(0), 0.0)
    return files.read("backup")


def read(data: bytes, keyring: Keyring = NEW) -> Contents:
    backup = Backup.open(decrypting(FaultyFiles({"backup": data}, keyring), "backup"), "backup")
    list(backup.verify())
    return contents(backup.source())


@pytest.mark.parametrize("chunk_bytes", [1, 100, 1 << 16])
@pytest.mark.parametrize("keyring", [NO_KEYS, OLD])
def test_a_backup_needs_the_key_it_is_for_and_no_other(
    keyring: Keyring, chunk_bytes: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(encrypted_backup, "CHUNK_BYTES", chunk_bytes)
    source = filled(keyring)[2]
    data = saved(source)
    assert equal(read(data), source.expected)
    secrets = [b"planted", b"." * 16, *dict(source.archive.file_keys).values()]
    assert not [one for one in secrets if one in data]
    with pytest.raises(KeyMissing, match=NEW_KEY.id):
        read(data, keyring)


@pytest.mark.heavy
def test_a_backup_flipped_or_cut_at_any_byte_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(encrypted_backup, "CHUNK_BYTES", 300)
    data = saved(filled(OLD)[2])
    for at in range(len(data)):
        for damaged in (flipped(data, at), data[:at]):
            with pytest.raises(StorageCorrupt):
                read(damaged)


def test_the_first_encrypted_formats_are_still_readable() -> None:
    """The golden file is never written anew: a change of format or key derivation loses data."""
    lines = map(str.split, GOLDEN.read_text().splitlines())
    disk = {name: zlib.decompress(bytes.fromhex(data)) for name, data in lines}
    store, found = started(FaultyFiles(disk, OLD))
    assert (len(list(store.batches())), store.known_faults) == (2, [FAULT])
    assert found[1]
    assert found == read(disk["backup"])


@pytest.mark.parametrize("before", [NO_KEYS, OLD, NEW])
def test_a_start_keeps_of_a_transfer_only_what_has_the_current_key(before: Keyring) -> None:
    old = FaultyFiles(keyring=before)
    receive(begun(2, old).store.incoming, filled(before)[2], 100)
    files = FaultyFiles(old.contents(), BOTH)
    assert bool(open_log(files).incoming.received_bytes) == (before is NEW)
    assert b"." * 16 not in b"".join(files.contents().values())


def test_no_two_backups_have_the_same_key() -> None:
    """Their nonces are the same, and who knows the one-time key can read a backup."""
    first, second = (NEW_KEY.public.new_cipher(b"header") for _ in range(2))
    assert first.key != second.key
