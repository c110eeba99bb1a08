"""The remedies for damaged or lost data files, as errors, logs and `folkmoot check` give them.

Pure: no I/O, no clock, no randomness.
"""

from __future__ import annotations

REJOIN = (
    "Only if `folkmoot status` shows a leader while this server is stopped, move its data "
    "directory away, and start it with `--join ADDRESS`, using the client address of another member"
)
"""How to rebuild a member. Without a quorum it could not join, and its data may be needed."""
MEMBER_REMEDY = f"The other members have the data: stop this server. {REJOIN}."
SOLE_REMEDY = (
    "Keep the server running, because it has the only complete copy of the data. Run `folkmoot "
    "snapshot save FILE` or, if that fails, `folkmoot export --all -o FILE`. Then stop the server "
    "and all its clients, and restore the latest backup into a new directory, passing the old one "
    "with --after. If you had to export, then run `folkmoot import FILE --replace`. An export "
    "alone lacks queues and access rules, and fencing tokens would start again."
)
_AT_STOP = (
    "Commands cannot reach an embedded node, so close that instead: unless a file was overwritten, "
    "it saves the data in the subdirectory saved-TIME."
)


def remedy(*, is_alone: bool) -> str:
    """Return what the operator of a server with a damaged data directory should do."""
    return SOLE_REMEDY if is_alone else MEMBER_REMEDY


def describe_loss(loss: str) -> str:
    """Explain why a sole server refuses writes. `loss` says what happened to which file."""
    return f"writes are refused, because the data file {loss}. {SOLE_REMEDY} {_AT_STOP}"
