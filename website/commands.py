"""Generate the reference page of the command line from each command's `--help`."""

from __future__ import annotations

from collections.abc import Iterator

import click

from folkmoot.cli.app import SECTIONS, program

INTRODUCTION = """\
# Commands

This page has the `--help` of every command. [Command line](../command-line.md) covers the options,
output formats and exit codes that they share.
"""


def commands_page() -> str:
    """Return the Markdown of the page."""
    root = click.Context(
        program, info_name="folkmoot", terminal_width=96, **program.context_settings
    )
    blocks = [INTRODUCTION]
    for title, names in SECTIONS.items():
        blocks.append(f"## {title}\n")
        for name in names:
            blocks += _blocks(program, name, root)
    return "\n".join(blocks)


def _blocks(group: click.Group, name: str, parent: click.Context) -> Iterator[str]:
    command = group.get_command(parent, name)
    assert command is not None
    context = click.Context(command, parent, info_name=name)
    text = command.get_help(context).partition("\n\nCommon options:")[0]
    level = "###" if group is program else "####"
    yield f"{level} {context.command_path}\n\n```text\n{text}\n```\n"
    if isinstance(command, click.Group):
        for subcommand in command.list_commands(context):
            yield from _blocks(command, subcommand, context)
