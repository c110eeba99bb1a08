"""Encrypts the records of one file with AES-256-GCM, under a key that is unique to the file.

`keyring.py` derives that key. In an encrypted file, an envelope replaces each batch or block:

    envelope   size_bytes u32 | crc32 u32 of the rest | ciphertext | GCM tag 16

Like a batch or block, an envelope starts with its size and checksum, so record framing is the same
with and without encryption (see `log/segment.py`). The checksum covers the ciphertext, and so
reveals nothing about the contents. It also distinguishes accidents from tampering: a torn write
fails the checksum, so a record that fails only authentication was forged.
"""

from __future__ import annotations

import struct
import zlib

KEY_ID_BYTES = 8
SALT_BYTES = 32
STAMP_BYTES = KEY_ID_BYTES + SALT_BYTES
FORGED = "the record's authentication fails despite a valid checksum, which suggests tampering"
_HEAD = struct.Struct("<II")
_NONCE_BYTES = 12
_TAG_BYTES = 16


class Cipher:
    """Transforms a file's records for storage. This base class stores them unencrypted."""

    stamp = b""
    """The ID of the keyring's key followed by the file's salt, as stored in the file's header."""
    key = b""
    """The file's own key."""
    overhead_bytes = 0
    """The number of bytes that encryption adds to each record."""

    @property
    def key_id(self) -> str:
        """The ID of the keyring's key for this file, or "" if the file is not encrypted."""
        return self.stamp[:KEY_ID_BYTES].hex()

    def encrypt(self, offset: int, data: bytes) -> bytes:
        """Return the bytes to store for the record at file offset `offset`."""
        return data

    def decrypt(self, offset: int, data: bytes) -> bytes | str:
        """Return the plaintext of the record at `offset`, or a string saying why it is invalid."""
        return data


PLAIN = Cipher()


class AesCipher(Cipher):
    """The cipher of an encrypted file. `decrypt` is safe in any thread.

    Two rules ensure that a nonce is never reused with the same key:
    - The nonce is the record's file offset, and offsets strictly increase.
    - Only a cipher with a fresh salt may encrypt. A cipher for an existing file cannot know which
      offsets were used by writes lost in a crash, or in a copy of the file.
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
        """Decrypt the envelope at `offset`, or return a string saying why it is invalid."""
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
