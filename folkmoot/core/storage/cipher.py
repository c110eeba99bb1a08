"""The encryption of one file: AES-256-GCM, record by record, with a key that no other file has.

What it is: the envelope that takes the place of a batch or a block in an encrypted file. What it is
not: it does not know where keys come from (`keyring`).

    envelope   size_bytes u32 | crc32 u32 of all behind it | ciphertext | GCM tag 16

An envelope begins as a batch and a block do, so the frame around it and the chain stay as they are
(`segment`). Its checksum is of the ciphertext, and so says nothing about the content. It also tells
an accident from a forgery: a torn write fails the checksum, and never only the tag.

Who drives it: `segment`, `snapshot_file`, `known_faults` and `encrypted_backup`.
"""

from __future__ import annotations

import struct
import zlib

KEY_ID_BYTES = 8
SALT_BYTES = 32
STAMP_BYTES = KEY_ID_BYTES + SALT_BYTES
FORGED = "its checksum is right and its authentication fails, which no torn write can cause"
_HEAD = struct.Struct("<II")
_NONCE_BYTES = 12
_TAG_BYTES = 16


class Cipher:
    """How the records of a file are stored. This base class leaves them as they are."""

    stamp = b""
    """What the file's header holds: the id of the keyring's key, and the file's salt."""
    key = b""
    """The file's own key."""
    overhead_bytes = 0
    """What a record grows by."""

    @property
    def key_id(self) -> str:
        """The keyring's key that the file needs; empty if it is not encrypted."""
        return self.stamp[:KEY_ID_BYTES].hex()

    def encrypt(self, offset: int, data: bytes) -> bytes:
        """Return what is stored for the record at `offset` of the file."""
        return data

    def decrypt(self, offset: int, data: bytes) -> bytes | str:
        """Return the content of the record at `offset`, or why it does not verify."""
        return data


PLAIN = Cipher()


class AesCipher(Cipher):
    """The cipher of an encrypted file. `decrypt` is safe in any thread.

    No nonce is used twice with one key:
    - the nonce is the record's offset, and each offset is above the one before;
    - only the object for which the salt was drawn encrypts. One made from a header does not, as it
      cannot know what a crash has lost, or what was written to a copy of the file.
    """

    overhead_bytes = _HEAD.size + _TAG_BYTES

    def __init__(self, stamp: bytes, key: bytes, *, is_new: bool) -> None:
        from cryptography.exceptions import InvalidTag
        from cryptography.hazmat.primitives.ciphers.aead import AESGCM

        self.stamp = stamp
        self.key = key
        self._aes = AESGCM(key)
        self._invalid_tag = InvalidTag
        self._is_new = is_new
        self._last_offset = -1

    def encrypt(self, offset: int, data: bytes) -> bytes:
        """Return the envelope for the record at `offset` of the file."""
        assert self._is_new, f"a record at offset {offset} of a file that was opened again"
        assert offset > self._last_offset, f"offset {offset} after {self._last_offset}"
        self._last_offset = offset
        body = self._aes.encrypt(offset.to_bytes(_NONCE_BYTES), data, None)
        return _HEAD.pack(_HEAD.size + len(body), zlib.crc32(body)) + body

    def decrypt(self, offset: int, data: bytes) -> bytes | str:
        """Return the content of the envelope at `offset`, or why it does not verify."""
        body = data[_HEAD.size :]
        if data[: _HEAD.size] != _HEAD.pack(len(data), zlib.crc32(body)):
            return f"an encrypted record of {len(data)} bytes does not match its size and checksum"
        try:
            return self._aes.decrypt(offset.to_bytes(_NONCE_BYTES), body, None)
        except self._invalid_tag:
            return FORGED


def derive(secret: bytes, salt: bytes, purpose: bytes) -> bytes:
    """Make a key of 256 bits for one purpose, by HKDF with SHA-256 (RFC 5869)."""
    from cryptography.hazmat.primitives.hashes import SHA256
    from cryptography.hazmat.primitives.kdf.hkdf import HKDF

    return HKDF(SHA256(), 32, salt, purpose).derive(secret)
