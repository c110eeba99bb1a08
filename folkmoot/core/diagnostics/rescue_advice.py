"""The command that messages about a broken resource recommend.

Pure: no I/O, no clock, no randomness.
"""

from __future__ import annotations

import re


def index_in(text: str) -> int | None:
    """Return the log index of the fault that a replicated text describes, if it does."""
    match = re.search(r"(?:^|its machine has failed: )at entry (\d+) ", text)
    return int(match[1]) if match else None


def rescue_command(index: int, directory: str = "DIR") -> str:
    """Return the command that saves the state from before the failure at a log index."""
    return (
        f"folkmoot snapshot save rescue.fm --data {directory} --before {index} "
        "--machine MODULE:CLASS"
    )
