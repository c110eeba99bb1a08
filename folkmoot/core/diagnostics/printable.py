"""Text from elsewhere, as it may be shown to people: no name moves a cursor, or makes lines.

Pure: no I/O, no clock, no randomness.
"""

from __future__ import annotations

_SHORT = {"\\": "\\\\", "\t": "\\t", "\n": "\\n", "\r": "\\r"}


def printable(text: str, *, keep: str = "") -> str:
    """Show control characters (and a backslash, which shows them) instead of sending them; those in
    `keep` stay."""
    if text.isprintable() and "\\" not in text:
        return text
    return "".join(
        character
        if character in keep or (character.isprintable() and character != "\\")
        else _SHORT.get(character) or character.encode("unicode_escape").decode()
        for character in text
    )
