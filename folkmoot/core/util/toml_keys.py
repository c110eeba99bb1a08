"""Finds TOML keys that are too long to parse safely.

Pure: no I/O, no clock, no randomness.
"""

import re

KEY_PARTS_MAX = 1000
"""tomllib needs memory quadratic in the parts of a dotted key."""
_TOKEN = re.compile(
    r'"""[^"\\]*(?:(?:\\.|"(?!""))[^"\\]*)*"{0,5}'
    r"|'{3}.*?(?:'{3,5}|\Z)"
    r'|"[^"\\\n]*(?:\\.[^"\\\n]*)*"?'
    r"|'[^'\n]*'?|#[^\n]*|(?P<dot>\.)|(?P<separator>[=,\n]+)",
    re.DOTALL,
)
"""Matches strings and comments whole, so that their dots are not counted."""


def line_of_long_key(text: str) -> int | None:
    """Return the line number of the first key with more than `KEY_PARTS_MAX` parts, if any."""
    if all(line[0].count(".") < KEY_PARTS_MAX for line in re.finditer(r"\..*", text)):
        return None
    parts = 1
    for token in _TOKEN.finditer(text):
        parts = 1 if token["separator"] else parts + bool(token["dot"])
        if parts > KEY_PARTS_MAX:
            return text.count("\n", 0, token.start()) + 1
    return None
