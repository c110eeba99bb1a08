"""Imports a custom state machine by the name given to `--machine`.

The command line imports this module even to show help, so keep its imports light.
"""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from folkmoot.core.state.machine import Machine


def load_machine(text: str) -> type[Machine]:
    """Import "package.module:Class", also from the working directory. Raises UsageError."""
    from importlib import import_module

    from folkmoot.core.errors import UsageError
    from folkmoot.core.state.machine import Machine

    def wrong(why: str) -> UsageError:
        return UsageError(f"--machine {text}: {why}")

    module_name, _, class_name = text.partition(":")
    if not module_name or not class_name:
        raise wrong("write package.module:Class")
    if "" not in sys.path:
        sys.path.insert(0, "")  # the working directory, as with `python -m`
    try:
        module = import_module(module_name)
    except ModuleNotFoundError as error:
        if error.name is None or not f"{module_name}.".startswith(f"{error.name}."):
            raise wrong(f"{module_name} cannot be imported: {error}") from error
        raise wrong(
            f"there is no module {error.name!r} in the current directory or installed for "
            f"{sys.executable}"
        ) from error
    except Exception as error:  # the module's code can raise anything
        raise wrong(f"{module_name} cannot be imported: {type(error).__name__}: {error}") from error
    found = getattr(module, class_name, None)
    if found is None:
        raise wrong(f"{module_name} has no class {class_name!r}")
    if not (isinstance(found, type) and issubclass(found, Machine)):
        raise wrong(f"{found!r} is not a folkmoot.Machine subclass")
    return found
