"""Finds out how this program was invoked, so that commands in hints can be pasted into a shell.

For example, if a virtual environment is not activated, the shell cannot find `folkmoot up`, so the
hint must say `.venv/bin/folkmoot up`.
"""

from __future__ import annotations

import os
import shutil
import sys

from folkmoot.runtime.system import shell

NAMES = ("folkmoot", "moot")


def program_name() -> str:
    """Return the name for usage lines and completion: `moot` if invoked so, else `folkmoot`."""
    called = os.path.basename(sys.argv[0])
    return called if called in NAMES else NAMES[0]


def completion_variable(name: str) -> str:
    """The variable in which a shell's completion script asks for completions."""
    return f"_{name}_COMPLETE".upper()


def typed(text: str) -> str:
    """Rewrite the commands in `text` with a program path that works in the user's shell.

    A command is the word "folkmoot" at the start of the text or after a backtick.
    """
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
    """Return a relative path if `path` is under the working directory, else an absolute path."""
    whole = os.path.abspath(path)
    try:
        below = os.path.relpath(whole)
    except (OSError, ValueError):  # the working directory was deleted, or is on another drive
        return whole
    return whole if below.startswith(os.pardir) else below
