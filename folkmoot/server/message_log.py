"""Encrypts `server.log`, in which a background server keeps its log messages.

Messages name resources and clients, and a custom machine's error can quote any key or value. Each
message is therefore encrypted like a data file of one record, and stored as one line:

    [encrypted STAMP ENVELOPE]      the stamp in hexadecimal, and the envelope in Base64

Several processes append to the file, so no line depends on another.
"""

from __future__ import annotations

import base64
import re
from pathlib import Path

from folkmoot.core.errors import StorageError
from folkmoot.runtime import data_layout, loggers
from folkmoot.server.storage.keyring import Keyring

_PURPOSE = b"folkmoot message"
_MESSAGE = re.compile(r"\[encrypted ([0-9a-f]{80}) ([\w+/=]+)\]", re.ASCII)


def encrypt(text: str, keyring: Keyring) -> str:
    """Return what to store for a message, which is `text` itself if the keyring has no keys."""
    if not keyring.keys:
        return text
    cipher = keyring.new_cipher(_PURPOSE)
    envelope = cipher.encrypt(0, text.encode(errors="backslashreplace"))
    return f"[encrypted {cipher.stamp.hex()} {base64.b64encode(envelope).decode()}]"


def check_keyring(text: str, keyring: Keyring, where: str) -> None:
    """Raise KeyMissing unless the keyring can read the latest encrypted message in `text`."""
    for stamp, _ in _MESSAGE.findall(text)[-1:]:
        keyring.cipher(_PURPOSE, bytes.fromhex(stamp), where)


def decrypt(text: str, keyring: Keyring) -> str:
    """Replace each encrypted message in `text` with its contents, or with why it is unreadable."""

    def contents(found: re.Match[str]) -> str:
        try:
            cipher = keyring.cipher(_PURPOSE, bytes.fromhex(found[1]), "this message")
            data = cipher.decrypt(0, base64.b64decode(found[2]))
        except (StorageError, ValueError) as error:
            return f"[{Exception.__str__(error)}]"
        return f"[{data}]" if isinstance(data, str) else data.decode()

    return _MESSAGE.sub(contents, text)


def log_files(root: Path) -> list[Path]:
    """Return the files that hold a data directory's messages, oldest first."""
    paths = root / f"{data_layout.SERVER_LOG}.1", root / data_layout.SERVER_LOG
    return [path for path in paths if path.is_file() and not path.is_symlink()]


def read_lines(path: Path) -> list[str]:
    """Return the lines of one of `log_files`, as they are stored."""
    return path.read_text("utf-8", "replace").splitlines()


def encrypt_earlier(root: Path, keyring: Keyring) -> None:
    """Give the current key to the messages that have an earlier one, or none."""

    def current(line: str) -> str:
        found = _MESSAGE.fullmatch(line)
        is_current = found and found[1].startswith(keyring.current_id)
        return line if is_current else encrypt(decrypt(line, keyring), keyring)

    try:
        for path in log_files(root):
            lines = read_lines(path)
            if (wanted := [*map(current, lines)]) != lines:
                path.write_text("\n".join([*wanted, ""]), "utf-8")
    except OSError as error:
        loggers.server.warning("earlier messages cannot be encrypted, so delete them: %s", error)
