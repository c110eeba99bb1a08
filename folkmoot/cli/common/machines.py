"""The option --machine MODULE:CLASS, which loads custom state machines.

It is used by the commands that run servers, and by those that read a server's files.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, redirect_stdout
from typing import IO, TYPE_CHECKING

import click

from folkmoot.cli.common.options import Options
from folkmoot.server.offline.machines import load_machine

if TYPE_CHECKING:
    from folkmoot.core.state.machine import Machine

machine_option = click.option(
    "--machine",
    "machines",
    multiple=True,
    metavar="MODULE:CLASS",
    help="Load a custom state machine. Use the same ones on all members.",
)


def load_machines(options: Options, names: Sequence[str]) -> list[type[Machine]]:
    """Import machines, and divert their output to standard error until the command ends.

    Standard output then holds only the command's results, which scripts parse.
    """
    if names:
        options.send_output_to(click.get_current_context().with_resource(_reserved_stdout()))
    return [load_machine(name) for name in names]


@contextmanager
def _reserved_stdout() -> Iterator[IO[str]]:
    """Yield the only stream that reaches standard output during the block."""
    original = sys.stdout
    with ExitStack() as stack:
        reserved: IO[str] = original
        # Redirect the descriptor too, since C extensions and subprocesses bypass `sys.stdout`.
        if sys.__stdout__ is not None and original is sys.__stdout__:
            original.flush()
            reserved = stack.enter_context(
                open(os.dup(1), "w", encoding=original.encoding, errors=original.errors)
            )
            os.dup2(2, 1)
            stack.callback(os.dup2, reserved.fileno(), 1)
            stack.callback(original.flush)
        stack.enter_context(redirect_stdout(sys.stderr))
        yield reserved
