"""Options that a command accepts, but that its other options leave without an effect."""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

import click
from click.core import ParameterSource


class Unused(NamedTuple):
    """A rule for when `commands` ignore `options`.

    The rule applies if the option `given` is on the command line. If `given` is empty, the rule
    applies when none of the parameters in `missing` is.
    """

    commands: tuple[str, ...]
    options: tuple[str, ...]
    given: str = ""
    missing: tuple[str, ...] = ()


_HOLDERS = ("lock", "semaphore", "elect")
RULES = (
    Unused(("get", "set", "value", "items", "watch", "pub", "sub"), ("--codec", "--type"), "--raw"),
    Unused(("del",), ("--codec", "--type"), missing=("--value", "--if-value")),
    Unused(_HOLDERS, ("--session-timeout",), "--lease"),
    Unused(_HOLDERS, ("--grace", "--stop-timeout"), missing=("command",)),
    Unused(("export",), ("--prefix",), "--all"),
    Unused(("export",), ("--machine",), missing=("--before", "--backup")),
    Unused(("export",), ("--decrypt-with",), missing=("--backup",)),
    Unused(("status",), ("--interval",), missing=("--watch",)),
    Unused(("inspect",), ("--from", "--values"), missing=("--entries",)),
    Unused(("save",), ("--machine",), missing=("--data",)),
    Unused(("revoke",), ("--reason",), "--requeue"),
)


def unused_options(context: click.Context) -> Iterator[str]:
    """Yield a notice for each option on the command line that will be ignored."""
    typed = {
        flag
        for one in context.command.params
        if context.get_parameter_source(one.name or "") is ParameterSource.COMMANDLINE
        and context.params.get(one.name or "") != ()
        for flag in one.opts
    }
    for commands, options, given, missing in RULES:
        applies = given in typed if given else typed.isdisjoint(missing)
        if applies and context.command.name in commands:
            needed = " or ".join(one if one[0] == "-" else one.upper() for one in missing)
            reason = f"with {given}" if given else f"without {needed}"
            yield from (f"{one} has no effect {reason}: omit it" for one in options if one in typed)
