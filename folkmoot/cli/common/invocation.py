"""The way in which this program was called, so that a hint works as it is printed.

In a virtual environment that is not activated `folkmoot up` is "command not found", and
`.venv/bin/folkmoot up` is what to type.
"""

from __future__ import annotations

import os
import shutil
import sys

from folkmoot.system import shell

NAMES = ("folkmoot", "moot")


def program_name() -> str:
    """The name for usage lines and completion: as it was called, without the path to it."""
    called = os.path.basename(sys.argv[0])
    return called if called in NAMES else NAMES[0]


def completion_variable(name: str) -> str:
    """The variable in which a shell's completion script asks for completions."""
    return f"_{name}_COMPLETE".upper()


def typed(text: str) -> str:
    """Return `text` with its commands as they can be typed: "folkmoot" where it begins, and where
    it stands behind a backtick."""
    here = _path_to_program()
    if text.startswith("folkmoot "):
        text = here + text.removeprefix("folkmoot")
    return text.replace("`folkmoot ", f"`{here} ")


def _path_to_program() -> str:
    name = program_name()
    script = sys.argv[0]
    if os.path.basename(script) not in NAMES or not os.path.exists(script):
        # Started as `python -m folkmoot`: the script is beside the interpreter, if it is anywhere.
        script = os.path.join(os.path.dirname(sys.executable), name + shell.SCRIPT_SUFFIX)
    if not os.path.exists(script):
        return f"{shell.run_command(_shortest(sys.executable))} -m folkmoot"
    found = shutil.which(name)
    if found is not None and os.path.samefile(found, script):
        return name
    return shell.run_command(_shortest(script))


def _shortest(path: str) -> str:
    """The path from here if it lies below, else the whole path."""
    whole = os.path.abspath(path)
    try:
        below = os.path.relpath(whole)
    except (OSError, ValueError):  # there is no "here" any more, or it is on another drive
        return whole
    return whole if below.startswith(os.pardir) else below
