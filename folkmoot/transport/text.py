"""Turns the bytes of a user's file or request into text.

Pure: no I/O, no clock, no randomness.
"""

from __future__ import annotations

import json


def encoding_of(head: bytes) -> str:
    """Return the Unicode encoding of text that begins with `head`. It drops a byte order mark.

    PowerShell's `>` writes UTF-16. This is the rule of `json.loads`, whose function is
    undocumented, so call it only here.
    """
    return json.detect_encoding(head)


def decode_text(data: bytes, errors: str = "strict") -> str:
    """Decode UTF-8, UTF-16 or UTF-32. Raises UnicodeDecodeError."""
    return data.decode(encoding_of(data), errors)
