"""A wrapper around AES-GCM that fails if a nonce is used twice with one key."""

from __future__ import annotations

import contextlib
from abc import ABCMeta
from collections.abc import Iterator
from unittest import mock

from cryptography.hazmat.primitives.ciphers import aead


@contextlib.contextmanager
def watched_nonces() -> Iterator[set[tuple[bytes, bytes]]]:
    """Collect (key, nonce) of every encryption in the block, whether it reaches a disk or not."""
    seen: set[tuple[bytes, bytes]] = set()
    real = aead.AESGCM

    class Watched(metaclass=ABCMeta):  # noqa: B024 - only for `register`
        def __init__(self, key: bytes) -> None:
            assert len(key) == 32
            self.key, self.aes = key, real(key)
            self.decrypt = self.aes.decrypt

        def encrypt(self, nonce: bytes, data: bytes, associated: bytes | None) -> bytes:
            assert (self.key, nonce) not in seen, f"nonce {nonce.hex()} is used twice with one key"
            seen.add((self.key, nonce))
            return self.aes.encrypt(nonce, data, associated)

    Watched.register(real)  # cryptography 42 checks `isinstance(cipher, aead.AESGCM)`
    with mock.patch.object(aead, "AESGCM", Watched):
        yield seen
