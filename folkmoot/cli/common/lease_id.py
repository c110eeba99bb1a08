"""Reads a lease ID from an argument, the environment or standard input.

The last two keep the ID secret, whereas other users can see arguments with `ps`.
"""

from __future__ import annotations

import os
import sys

import click

LEASE_VARIABLE = "FOLKMOOT_LEASE"
FROM_VARIABLE, FROM_INPUT = "env", "-"
_LINE_BYTES_MAX = 200


def read_lease_id(given: str) -> str:
    """Return the ID that an argument stands for. The client checks its form."""
    if given == FROM_VARIABLE:
        found, source = os.environ.get(LEASE_VARIABLE, ""), LEASE_VARIABLE
    elif given == FROM_INPUT:
        # Unbuffered, so that the command of `folkmoot lock` gets the rest of the input.
        stream = getattr(sys.stdin.buffer, "raw", sys.stdin.buffer)
        found, source = stream.readline(_LINE_BYTES_MAX).decode(errors="replace"), "standard input"
    else:
        found, source = given, "the argument"
    if not found.strip():
        raise click.UsageError(
            f"{source} has no lease ID: use the output of `folkmoot lease create`",
            click.get_current_context(silent=True),
        )
    return found.strip()


def _read(context: click.Context, parameter: click.Parameter, given: str | None) -> str | None:
    return None if given is None or context.resilient_parsing else read_lease_id(given)


lease_option = click.option(
    "--lease",
    "lease_id",
    metavar="ID",
    callback=_read,
    help=f"Act for this lease. `env` reads the ID from {LEASE_VARIABLE}, and `-` from standard "
    "input.",
)
