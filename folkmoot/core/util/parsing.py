"""Parsers for durations, sizes and booleans in flags, environment variables and files.

Pure: no I/O, no clock, no randomness.

Each raises ValueError with a message of the form "expected ...". The caller names the setting and
checks the range. Addresses are parsed in `core/protocol/address.py`.
"""

from __future__ import annotations

import contextlib
import re
from fractions import Fraction

_LENGTH_MAX = 100
_NUMBER = r"([0-9]+(?:\.[0-9]+)?|\.[0-9]+)"
_DURATION_PART = rf"{_NUMBER}\s*([^\W\d]+)\s*"
_SECONDS = {
    name: Fraction(seconds)
    for names, seconds in {
        "us \N{MICRO SIGN}s \N{GREEK SMALL LETTER MU}s": "0.000001",
        "ms msec millisecond milliseconds": "0.001",
        "s sec secs second seconds": "1",
        "m min mins minute minutes": "60",
        "h hr hrs hour hours": "3600",
        "d day days": "86400",
        "w week weeks": "604800",
    }.items()
    for name in names.split()
}
_TRUE, _FALSE = ("true", "on", "yes", "1"), ("false", "off", "no", "0")


def parse_duration(text: str) -> float:
    """Return the seconds in "2.5", "250ms" or "1h30m"."""
    with contextlib.suppress(ValueError):
        return float(text)
    if len(text) <= _LENGTH_MAX and re.fullmatch(rf"\s*(?:{_DURATION_PART})+", text):
        parts = re.findall(_DURATION_PART, text)
        # "M" could mean months.
        if all(unit != "M" and unit.lower() in _SECONDS for _, unit in parts):
            return float(sum(Fraction(number) * _SECONDS[unit.lower()] for number, unit in parts))
    raise ValueError("expected a number of seconds, or a duration such as 250ms, 5s or 1h30m")


def parse_size(text: str) -> int:
    """Return the amount in "512", "10k", "1.5GB" (powers of 1000) or "64MiB" (powers of 1024)."""
    with contextlib.suppress(ValueError):
        return int(text)
    match = re.fullmatch(rf"{_NUMBER}\s*(?:([kmgt])(i?))?b?", text.strip().lower())
    if match and len(text) <= _LENGTH_MAX:
        number, prefix, is_binary = match.groups()
        if prefix:
            scale = (1024 if is_binary else 1000) ** ("kmgt".index(prefix) + 1)
            return int(Fraction(number) * scale)
        if number.isdecimal():  # "1.000" could mean one or a thousand
            return int(number)
    raise ValueError("expected a whole number, or a size such as 10k, 64MiB or 1GB")


def parse_boolean(text: str) -> bool:
    """Return the value of true/false, on/off, yes/no or 1/0, in any case."""
    word = text.strip().lower()
    if word not in _TRUE + _FALSE:
        raise ValueError("expected true or false, on or off, yes or no")
    return word in _TRUE
