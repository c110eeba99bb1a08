"""Keys as text: in the keyring's file, and on the command line."""

from __future__ import annotations

from pathlib import Path

import pytest

from folkmoot.core.errors import ConfigError, UsageError
from folkmoot.server.storage.keyring import Key, Keyring, PublicKey

KEY = Key(b"k" * 32)


def test_a_typing_mistake_in_a_public_key_is_noticed() -> None:
    text = str(KEY.public)
    assert PublicKey.parse(text) == KEY.public
    with pytest.raises(UsageError, match="is not a public key"):
        PublicKey.parse(text[:-1] + ("1" if text.endswith("0") else "0"))


@pytest.mark.parametrize(
    ("text", "mode", "why"),
    [
        (KEY.line(), 0o604, "open to all users"),
        (f"# a comment\n\nx{KEY.line()}", 0o600, "line 3: this is not an id and its secret"),
        ("# a comment\n", 0o600, "holds no key"),
    ],
    ids=["mode", "line", "empty"],
)
def test_a_keyring_that_is_open_or_damaged_is_refused(
    tmp_path: Path, text: str, mode: int, why: str
) -> None:
    path = tmp_path / "keyring"
    path.write_text(text)
    path.chmod(mode)
    with pytest.raises(ConfigError, match=why):
        Keyring.load(str(path))
