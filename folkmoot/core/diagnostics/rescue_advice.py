"""The command that messages about a broken resource recommend.

Pure: no I/O, no clock, no randomness.
"""

from __future__ import annotations


def rescue_command(index: int, directory: str = "DIR") -> str:
    """Return the command that saves the state from before the failure at a log index."""
    return (
        f"folkmoot snapshot save rescue.fm --data {directory} --before {index} "
        "--machine MODULE:CLASS"
    )
