"""Escapes untrusted text for display, so that it cannot move the cursor or forge log lines.

Pure: no I/O, no clock, no randomness.
"""

from __future__ import annotations

_SHORT = {"\\": "\\\\", "\t": "\\t", "\n": "\\n", "\r": "\\r"}


def printable(text: str, *, keep: str = "") -> str:
    """Escape unprintable characters and backslashes, except for the characters in `keep`."""
    if text.isprintable() and "\\" not in text:
        return text
    return "".join(
        character
        if character in keep or (character.isprintable() and character != "\\")
        else _SHORT.get(character) or character.encode("unicode_escape").decode()
        for character in text
    )
