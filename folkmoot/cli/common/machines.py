"""--machine MODULE:CLASS: state machines of the user's own, by the names of their classes.

For the commands that run servers, and for those that read what servers have written.
"""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING

import click

if TYPE_CHECKING:
    from folkmoot.core.state.machine import Machine

machine_option = click.option(
    "--machine",
    "machines",
    multiple=True,
    metavar="MODULE:CLASS",
    help="Load a custom state machine. Use the same ones on all members.",
)


def load_machine(text: str) -> type[Machine]:
    """Find the class that "package.module:Class" names, in the current folder, too.

    Raises UsageError saying what is wrong.
    """
    from importlib import import_module

    from folkmoot.core.errors import UsageError
    from folkmoot.core.state.machine import Machine

    def wrong(why: str) -> UsageError:
        return UsageError(f"--machine {text}: {why}")

    module_name, _, class_name = text.partition(":")
    if not module_name or not class_name:
        raise wrong("write package.module:Class")
    if "" not in sys.path:
        sys.path.insert(0, "")  # the current folder, as `python -m` has it
    try:
        module = import_module(module_name)
    except ModuleNotFoundError as error:
        if error.name is None or not f"{module_name}.".startswith(f"{error.name}."):
            raise wrong(f"{module_name} cannot be imported: {error}") from error
        raise wrong(
            f"there is no module {error.name!r} in the current directory or installed for "
            f"{sys.executable}"
        ) from error
    except Exception as error:  # whatever its own code raises
        raise wrong(f"{module_name} cannot be imported: {type(error).__name__}: {error}") from error
    found = getattr(module, class_name, None)
    if found is None:
        raise wrong(f"{module_name} has no class {class_name!r}")
    if not (isinstance(found, type) and issubclass(found, Machine)):
        raise wrong(f"{found!r} is not a folkmoot.Machine subclass")
    return found
