"""The file `known_faults`, which lists the state machine calls that an operator has quarantined.

It is the remedy for a state machine that stops every server at the same entry, so that none can
start. The operator records that entry's fault on every member, with an offline command that locks
the directory. A starting server treats it like a fault recorded in the log, and skips the call.

    known_faults    magic 8 bytes | crc32 u32 of the rest | msgpack: [[index, resource, call,
                    error], ...]

    encrypted       another magic | crc32 | stamp | an envelope of the same list (`cipher.py`)

The list is encrypted if there is a keyring, because a call may contain user data such as a key.
"""

from __future__ import annotations

import struct
import zlib
from collections.abc import Sequence

from folkmoot.core.errors import RemoteProtocolError, StorageCorrupt
from folkmoot.core.protocol.codec import pack, unpack
from folkmoot.core.protocol.fault_record import Fault
from folkmoot.runtime import data_layout
from folkmoot.server.storage.cipher import PLAIN, STAMP_BYTES
from folkmoot.server.storage.disk.files import Files, replace_file

NAME = data_layout.KNOWN_FAULTS
_MAGIC = b"FMFAULT1"
_ENCRYPTED_MAGIC = b"FMFAULT2"
_HEAD = struct.Struct("<8sI")


def read_known_faults(files: Files) -> list[Fault]:
    """Return a directory's quarantined calls. Raises StorageCorrupt or KeyMissing."""
    if NAME not in files.list():
        return []
    data = files.read(NAME)
    try:
        magic, crc = _HEAD.unpack_from(data)
        if magic not in (_MAGIC, _ENCRYPTED_MAGIC) or crc != zlib.crc32(data[_HEAD.size :]):
            raise ValueError("the checksum differs")
        body, cipher = data[_HEAD.size :], PLAIN
        if magic == _ENCRYPTED_MAGIC:
            cipher = files.keyring.cipher(magic, body[:STAMP_BYTES], files.describe(NAME))
        plain = cipher.decrypt(0, body[len(cipher.stamp) :])
        if isinstance(plain, str):
            raise ValueError(plain)
        return [Fault.unpack(fields) for fields in unpack(plain)]
    except (struct.error, ValueError, TypeError, RemoteProtocolError) as error:
        raise StorageCorrupt(
            f"{files.describe(NAME)}, {len(data)} bytes: {error}; remove the file, and mark the "
            "broken resources again"
        ) from error


def renew_known_faults(files: Files) -> None:
    """Write the file again with the current key, if there is such a file."""
    if NAME in files.list():
        write_known_faults(files, read_known_faults(files))


def write_known_faults(files: Files, faults: Sequence[Fault]) -> None:
    """Replace the list of quarantined calls atomically and durably."""
    magic = _ENCRYPTED_MAGIC if files.keyring.keys else _MAGIC
    cipher = files.keyring.new_cipher(magic)
    body = cipher.stamp + cipher.encrypt(0, pack([fault.pack() for fault in faults]))
    replace_file(
        files, NAME, _HEAD.pack(magic, zlib.crc32(body)) + body, data_layout.NEW_KNOWN_FAULTS
    )
