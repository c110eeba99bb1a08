"""Encrypts a backup for a public key, in chunks.

`backup_file.py` reads and writes plaintext through the `Files` wrappers defined here. Encryption
does not prove who made a backup, since anyone with the public key can create one.

    0      magic 8 | version u32 | keys_bytes u32 | stamp 40 | crc32 u32 of the 56 bytes before it
    60     an envelope (cipher.py) of keys_bytes: stamp 40 | key 32, for each encrypted file inside
    ...    envelopes of 64 KiB of the backup each; only the last is shorter, and it may be empty

The snapshot files inside keep the encryption that they had on the server, and their derived keys
are included. Restoring therefore needs only the key for which the backup was encrypted, even if the
cluster's keyring changes.
"""

from __future__ import annotations

import struct
import zlib
from collections.abc import Mapping
from typing import cast

from folkmoot.core.errors import StorageCorrupt, StorageError
from folkmoot.server.storage.cipher import STAMP_BYTES, Cipher
from folkmoot.server.storage.disk.files import Files
from folkmoot.server.storage.keyring import KEY_BYTES, Keyring, PublicKey

CHUNK_BYTES = 64 << 10
_MAGIC = b"FMENCBAK"
_VERSION = 1
_FIELDS = struct.Struct("<8sII")
_FILE_KEY = struct.Struct(f"{STAMP_BYTES}s{KEY_BYTES}s")
_CRC = struct.Struct("<I")
_HEAD_BYTES = _FIELDS.size + STAMP_BYTES + _CRC.size


def encrypting(files: Files, public: PublicKey, file_keys: Mapping[bytes, bytes]) -> Files:
    """Wrap `files` so that the one backup that a `BackupWriter` writes to it is encrypted."""
    return cast("Files", _Writer(files, public, file_keys))


def decrypting(files: Files, name: str) -> Files:
    """Wrap `files` to decrypt the backup `name`, or return `files` if it is not encrypted.

    Raises KeyMissing, StorageCorrupt, or StorageError for an unsupported format version.
    """
    head, where = files.read(name, 0, _HEAD_BYTES), files.describe(name)
    if not head.startswith(_MAGIC):
        return files
    body = head[: _HEAD_BYTES - _CRC.size]
    if head != body + _CRC.pack(zlib.crc32(body)):
        raise _damaged(where, 0, "its header is damaged")
    _, version, keys_bytes = _FIELDS.unpack_from(body)
    if version != _VERSION:
        raise StorageError(
            f"{where}: an encrypted backup of format version {version}, but this release reads "
            f"{_VERSION}; use the release that saved it, or a newer one"
        )
    try:
        cipher = files.keyring.backup_cipher(body[: _FIELDS.size], body[_FIELDS.size :], where)
        reader = _Reader(files, cipher, keys_bytes)
        reader.load(name)
    except (ValueError, struct.error) as error:
        raise _damaged(where, 0, f"its keys are unusable ({error})") from error
    return cast("Files", reader)


class _Reader:
    """Implements the methods of `Files` that reading a backup needs, with decryption.

    - The plaintext consists of `_count` full chunks in the file, followed by the shorter `_tail`.
    """

    def __init__(self, files: Files, cipher: Cipher, keys_bytes: int) -> None:
        self.describe = files.describe
        self.keyring = Keyring()
        self._files = files
        self._cipher = cipher
        self._first = _HEAD_BYTES + keys_bytes + cipher.overhead_bytes
        self._stride = CHUNK_BYTES + cipher.overhead_bytes
        self._count = 0
        self._tail = b""

    def load(self, name: str) -> None:
        """Decrypt the file keys and the last chunk. The latter fails if the file is truncated."""
        keys = self._decrypt(name, _HEAD_BYTES, self._first - _HEAD_BYTES)
        self.keyring = Keyring(file_keys=dict(_FILE_KEY.iter_unpack(keys)))
        self._count = (self._files.size(name) - self._first) // self._stride
        self._tail = self._decrypt(name, self._offset(self._count), self._stride)

    def size(self, name: str) -> int:
        """Return the size of the plain backup."""
        return self._count * CHUNK_BYTES + len(self._tail)

    def read(self, name: str, offset: int, size_bytes: int) -> bytes:
        """Return bytes of the plain backup; fewer at its end."""
        first, skipped = divmod(offset, CHUNK_BYTES)
        last = min((offset + size_bytes - 1) // CHUNK_BYTES, self._count)
        data = b"".join(self._chunk(name, number) for number in range(first, last + 1))
        return data[skipped : skipped + size_bytes]

    def _chunk(self, name: str, number: int) -> bytes:
        if number == self._count:
            return self._tail
        return self._decrypt(name, self._offset(number), self._stride)

    def _offset(self, number: int) -> int:
        return self._first + number * self._stride

    def _decrypt(self, name: str, offset: int, size_bytes: int) -> bytes:
        data = self._cipher.decrypt(offset, self._files.read(name, offset, size_bytes))
        if isinstance(data, str):
            raise _damaged(self.describe(name), offset, data)
        return data


class _Writer(_Reader):
    """Adds the methods of `Files` that writing a backup needs. Written data can be read back."""

    def __init__(self, files: Files, public: PublicKey, file_keys: Mapping[bytes, bytes]) -> None:
        keys = b"".join(_FILE_KEY.pack(*pair) for pair in file_keys.items())
        fields = _FIELDS.pack(_MAGIC, _VERSION, len(keys))
        cipher = public.new_cipher(fields)
        super().__init__(files, cipher, len(keys))
        self.keyring = Keyring(file_keys=file_keys)
        self.sync, self.sync_dir = files.sync, files.sync_dir
        body = fields + cipher.stamp
        self._head = body + _CRC.pack(zlib.crc32(body)) + cipher.encrypt(_HEAD_BYTES, keys)

    def create(self, name: str) -> None:
        """Create the file, and write its header and the encrypted file keys."""
        self._files.create(name)
        self._files.write(name, 0, self._head)

    def write(self, name: str, offset: int, data: bytes) -> None:
        """Append data. An incomplete last chunk is buffered in memory."""
        assert offset == self.size(name), f"a write at {offset} of {self.size(name)} bytes"
        self._tail += data
        while len(self._tail) >= CHUNK_BYTES:
            self._put(name, self._tail[:CHUNK_BYTES])
            self._tail = self._tail[CHUNK_BYTES:]
            self._count += 1

    def rename(self, old: str, new: str) -> None:
        """Write the last chunk, sync the file, and rename it."""
        self._put(old, self._tail)
        self._files.sync(old)
        self._files.rename(old, new)

    def _put(self, name: str, chunk: bytes) -> None:
        offset = self._offset(self._count)
        self._files.write(name, offset, self._cipher.encrypt(offset, chunk))


def _damaged(where: str, offset: int, why: str) -> StorageCorrupt:
    return StorageCorrupt(f"{where} at offset {offset}: {why}; use another copy of this backup")
