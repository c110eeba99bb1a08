"""Recognizing JSON that is nested too deeply for Python's recursive parser."""

from __future__ import annotations

import json
import re

_TOKEN = re.compile(r'"(?:[^"\\]++|\\.)*+"|[^ \t\r\n"\[\]{},:]+|[^ \t\r\n]')
_CONTAINER = re.compile(r"\[(?:[sv](?:,[sv])*+)?\]|\{(?:s:[sv](?:,s:[sv])*+)?\}")
"""The shape of one array or object: `s` is a string, and `v` any other value."""


def is_json(data: bytes) -> bool:
    """Return whether `data` is one JSON value, at any depth."""
    shapes: list[list[str]] = [[]]
    try:
        for match in _TOKEN.finditer(data.decode(json.detect_encoding(data), "surrogatepass")):
            token = match[0]
            if token in ("[", "{"):
                shapes.append([token])
            elif token in ("]", "}"):
                if not _CONTAINER.fullmatch("".join(shapes.pop()) + token):
                    return False
                shapes[-1].append("v")
            elif token in (",", ":"):
                shapes[-1].append(token)
            else:
                shapes[-1].append("s" if isinstance(json.loads(token), str) else "v")
    except ValueError:
        return False
    return shapes in ([["s"]], [["v"]])
