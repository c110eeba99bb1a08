"""`version` and `completion`: commands about the CLI itself, which need no cluster."""

from __future__ import annotations

import platform
import sys

import click

from folkmoot.cli.common.invocation import completion_variable, program_name
from folkmoot.cli.common.options import CliCommand, Options
from folkmoot.core.version import __version__


@click.command(cls=CliCommand)
@click.pass_obj
def version(options: Options) -> None:
    """Print the Folkmoot and Python versions."""
    tell_version(options)


def tell_version(options: Options) -> None:
    """Print the version information, for both `version` and `--version`."""
    data = {
        "folkmoot": __version__,
        "python": platform.python_version(),
        "platform": f"{platform.system()} {platform.machine()}",
    }
    text = f"folkmoot {data['folkmoot']} (Python {data['python']}, {data['platform']})"
    options.out.show(data, text)


@click.command(cls=CliCommand)
@click.argument("shell", type=click.Choice(["bash", "zsh", "fish"]))
@click.pass_context
def completion(context: click.Context, shell: str) -> None:
    """Print a shell completion script.

    Run the line for your shell once, then open a new terminal:

    \b
    folkmoot completion bash >> ~/.bashrc
    folkmoot completion zsh >> ~/.zshrc       # after compinit
    folkmoot completion fish > ~/.config/fish/completions/folkmoot.fish

    For zsh and fish, `folkmoot` must be on the PATH.
    """
    from click.shell_completion import get_completion_class

    kind = get_completion_class(shell)
    assert kind is not None, f"click has no completion for {shell}"
    name = program_name()
    source = kind(context.find_root().command, {}, name, completion_variable(name)).source()
    sys.stdout.write(source + "\n")
