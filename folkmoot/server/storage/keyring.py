"""The keyring, which holds the master keys from which each file's key is derived.

A keyring is a text file with one `ID SECRET` pair per line. The last key is the current one, and is
used for new files. A file that uses another key, or none, is called stale, and compaction replaces
it. Storage code reaches the keyring through `Files.keyring`.

    key of a data file   HKDF(secret, a random salt, the file's header)
    key of a backup      HKDF(X25519(a random key, the public key), both public keys, its header)
    public key           that of the X25519 key HKDF(secret)
    id                   the first 8 bytes of the SHA-256 of the public key

Because a key's ID is derived from its secret, a wrong key is detected as missing when a file's
header is read. It cannot be mistaken for corruption of the records.
"""

from __future__ import annotations

import hashlib
import os
import stat
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

import attrs

from folkmoot.core import lazy_attrs
from folkmoot.core.errors import ConfigError, StorageError, UsageError
from folkmoot.runtime.system.disk import read_key_file
from folkmoot.runtime.system.ownership import is_open_to_all, secret_advice
from folkmoot.server.storage.cipher import (
    KEY_ID_BYTES,
    PLAIN,
    SALT_BYTES,
    AesCipher,
    Cipher,
    derive,
)

KEY_BYTES = 32


class KeyMissing(StorageError):
    """A file needs a key that the keyring does not have. The file is not damaged."""


@lazy_attrs.frozen
class PublicKey:
    """An X25519 public key, which can encrypt a backup but not decrypt it."""

    data: bytes

    @property
    def id(self) -> bytes:
        """The ID of the corresponding keyring key."""
        return hashlib.sha256(self.data).digest()[:KEY_ID_BYTES]

    def __str__(self) -> str:
        return f"public-{self.id.hex()}-{self.data.hex()}"

    @classmethod
    def parse(cls, text: str) -> PublicKey:
        """Parse the result of `str()`, or raise UsageError. The embedded ID detects typos."""
        found = cls(_key_bytes(text.rpartition("-")[2]))
        if not found.data or str(found) != text:
            raise UsageError(  # show only the start, in case a secret was passed by mistake
                f"{text[:7]!r}... ({len(text)} characters) is not a public key; "
                "copy one from `folkmoot keyring show`"
            )
        return found

    def new_cipher(self, header: bytes) -> Cipher:
        """Return the cipher for a new backup. Its salt is the public half of a one-time key."""
        ephemeral = Key.generate()
        salt = ephemeral.public.data
        key = derive(ephemeral.exchange(self.data), salt + self.data, header)
        return AesCipher(self.id + salt, key, is_new=True)


class Key:
    """One key of a keyring. Its repr does not show the secret."""

    def __init__(self, secret: bytes) -> None:
        """Raises ConfigError if the `cryptography` package is not installed."""
        try:
            from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey
        except ImportError:
            raise ConfigError(
                "encryption needs the package cryptography: pip install cryptography"
            ) from None
        self.secret = secret
        self._private = X25519PrivateKey.from_private_bytes(derive(secret, b"", b"folkmoot x25519"))
        self.public = PublicKey(self._private.public_key().public_bytes_raw())
        self.id = self.public.id.hex()

    @classmethod
    def generate(cls) -> Key:
        """Make a random key."""
        return cls(os.urandom(KEY_BYTES))

    def exchange(self, public: bytes) -> bytes:
        """Return the secret shared with a public key. Raises ValueError for an unusable one."""
        from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PublicKey

        return self._private.exchange(X25519PublicKey.from_public_bytes(public))

    def line(self) -> str:
        """Return this key's line for a keyring file. It includes the secret."""
        return f"{self.id} {self.secret.hex()}\n"


@lazy_attrs.frozen
class Keyring:
    """The keys of a directory; without any, new files are not encrypted. Safe in any thread."""

    keys: Sequence[Key] = ()
    path: str = ""
    """The file from which the keys were read, or ""."""
    file_keys: Mapping[bytes, bytes] = attrs.field(factory=dict, repr=False)
    """The derived keys of the files inside a backup, by stamp (key ID and salt)."""
    random_bytes: Callable[[int], bytes] = os.urandom
    """The source of salts. The simulator substitutes a seeded generator."""

    @classmethod
    def load(cls, path: str) -> Keyring:
        """Read a keyring's file; an empty path means no keys. Raises ConfigError."""
        return cls(_read_keys(Path(path)), os.path.abspath(path)) if path else NO_KEYS

    @property
    def current_id(self) -> str:
        """The id of the key that new files use; empty if there is none."""
        return self.keys[-1].id if self.keys else ""

    def new_cipher(self, header: bytes) -> Cipher:
        """Return the cipher for a new file, bound to the fields of its header."""
        if not self.keys:
            return PLAIN
        key, salt = self.keys[-1], self.random_bytes(SALT_BYTES)
        return AesCipher(key.public.id + salt, derive(key.secret, salt, header), is_new=True)

    def cipher(self, header: bytes, stamp: bytes, where: str) -> Cipher:
        """Return the cipher that reads the encrypted file `where`. Raises KeyMissing."""
        key = self.file_keys.get(stamp)
        if key is None:
            key = derive(self._find(stamp, where).secret, stamp[KEY_ID_BYTES:], header)
        return AesCipher(stamp, key, is_new=False)

    def backup_cipher(self, header: bytes, stamp: bytes, where: str) -> Cipher:
        """Return the cipher that reads the backup `where`. Raises KeyMissing, ValueError."""
        own, salt = self._find(stamp, where), stamp[KEY_ID_BYTES:]
        key = derive(own.exchange(salt), salt + own.public.data, header)
        return AesCipher(stamp, key, is_new=False)

    def _find(self, stamp: bytes, where: str) -> Key:
        wanted = stamp[:KEY_ID_BYTES].hex()
        known = {key.id: key for key in self.keys}
        if wanted not in known and self.path:
            # During a rotation, a member that was restarted first may send files with the new key.
            known = {key.id: key for key in _read_keys(Path(self.path))}
        if wanted in known:
            return known[wanted]
        has = f"the keyring {self.path} has only {', '.join(known)}"
        raise KeyMissing(
            f"{where} is encrypted with key {wanted}, and {has if known else 'no keyring is set'}; "
            "set storage.keyring (FOLKMOOT_STORAGE_KEYRING) to a keyring that has this key"
        )


NO_KEYS = Keyring()


def _read_keys(path: Path) -> list[Key]:
    try:
        lines = read_key_file(path).decode("ascii", "replace").splitlines()
        mode = stat.S_IMODE(path.stat().st_mode)
    except PermissionError as error:
        raise ConfigError(
            f"the keyring {path} cannot be read: {error.strerror}; {secret_advice(path)}"
        ) from None
    except OSError as error:
        raise ConfigError(
            f"the keyring {path} cannot be read: {error.strerror}; copy the cluster's keyring "
            "there, or make the first one with `folkmoot keyring init`"
        ) from None
    if is_open_to_all(mode):
        raise ConfigError(f"the keyring {path} has mode {mode:o}, open to all users: chmod 600 it")
    keys = []
    for number, words in enumerate(map(str.split, lines), start=1):
        if words and not words[0].startswith("#"):
            key = Key(_key_bytes(words[-1]))
            if words != key.line().split() or not key.secret:
                raise ConfigError(
                    f"the keyring {path}, line {number}: this is not an id and its secret; "
                    "restore the file from a copy"
                )
            keys.append(key)
    if not keys:
        raise ConfigError(f"the keyring {path} holds no key; restore the file from a copy")
    return keys


def _key_bytes(text: str) -> bytes:
    """Decode a hexadecimal key. Return empty bytes if the text is not a valid key."""
    try:
        data = bytes.fromhex(text)
    except ValueError:
        return b""
    return data if len(data) == KEY_BYTES else b""
