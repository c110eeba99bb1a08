"""A MANIFEST whose checksum is right, and something else is not."""

from __future__ import annotations

import struct
import zlib

import attrs
import pytest

from folkmoot.core.errors import StorageCorrupt
from folkmoot.server.storage.metadata import manifest
from folkmoot.server.storage.metadata.manifest import (
    Manifest,
    SegmentEntry,
    decode_manifest,
    encode_manifest,
)
from tests.support.storage.faulty_files import FaultyFiles
from tests.support.storage.harness import OWNER, lose_power

EMPTY = Manifest(OWNER.directory_id, OWNER.node_id, b"", (SegmentEntry(1, 1),))
HEAD_BYTES = {1: 64, 2: 128, 3: 144}
"""By version."""


def forged(version: int, rest: bytes, *, magic: bytes = b"FMMANIFE", more_bytes: int = 0) -> bytes:
    """`rest` is what stands between the size and the checksum."""
    body = struct.pack("<8sII", magic, version, 20 + len(rest) + more_bytes) + rest
    return body + struct.pack("<I", zlib.crc32(body))


@pytest.mark.parametrize("version", HEAD_BYTES)
@pytest.mark.parametrize(
    ("more_bytes", "said"),
    [
        (-1, r"0: the file is too short \(\d+ bytes\)"),
        (0, r"\d+: no segment is listed"),
        (1, "12: .* bytes, expected"),
    ],
)
def test_a_manifest_whose_size_contradicts_its_counts_is_corrupt(
    version: int, more_bytes: int, said: str
) -> None:
    with pytest.raises(StorageCorrupt, match=f"MANIFEST at offset {said}"):
        decode_manifest(forged(version, bytes(HEAD_BYTES[version] - 16 + more_bytes)))


def test_magic_size_and_kinds_of_files_are_checked() -> None:
    rest = encode_manifest(EMPTY)[16:-4]
    assert decode_manifest(forged(3, rest)) == EMPTY
    with pytest.raises(StorageCorrupt, match="offset 0: begins with b'FMSEGMNT'"):
        decode_manifest(forged(3, rest, magic=b"FMSEGMNT"))
    with pytest.raises(StorageCorrupt, match="offset 12: the file has 188 bytes, but declares 189"):
        decode_manifest(forged(3, rest, more_bytes=1))
    one_file = rest[:100] + struct.pack("<I", 1) + rest[104:128]
    with pytest.raises(StorageCorrupt, match="offset 144: 99 is not a valid FileKind"):
        decode_manifest(forged(3, one_file + struct.pack("<I44x", 99) + rest[128:]))


def test_a_loaded_manifest_survives_a_power_cut() -> None:
    """Its writer was killed between the rename and the sync of the directory."""
    files, newer = FaultyFiles(), attrs.evolve(EMPTY, epoch=1)
    manifest.replace_manifest(files, EMPTY)
    files.create(manifest.NEW_NAME)
    files.write(manifest.NEW_NAME, 0, encode_manifest(newer))
    files.sync(manifest.NEW_NAME)
    files.rename(manifest.NEW_NAME, manifest.NAME)
    assert manifest.load_manifest(files) == newer
    lose_power(files)
    assert manifest.load_manifest(files) == newer


def test_only_an_earlier_version_is_outdated() -> None:
    disks = [FaultyFiles({manifest.NAME: forged(version, b"")}) for version in (2, 3)]
    assert [manifest.is_outdated(files) for files in disks] == [True, False]


def test_a_valid_replacement_is_offered_as_a_repair_only_if_the_manifest_is_missing():
    files = FaultyFiles()
    files.create(manifest.NEW_NAME)
    files.write(manifest.NEW_NAME, 0, encode_manifest(EMPTY))
    with pytest.raises(StorageCorrupt, match="is missing, but its replacement"):
        manifest.check_not_half_replaced(files)
    files.create(manifest.NAME)
    manifest.check_not_half_replaced(files)
