"""The command that a failed search prints, so that it can be repeated."""

import re
import shlex


def search_command(name: str, *arguments: object) -> str:
    """Return the shell command that runs a program of `tests/search` with these arguments."""
    # The text passes through the user's shell, then make, and then the shell of the recipe.
    for_make = shlex.join(map(str, arguments)).replace("$", "$$")
    needs_escapes = re.search(r'["$`\\!]', for_make)
    quoted = shlex.quote(for_make) if needs_escapes else f'"{for_make}"'
    return f"make search NAME={name} ARGS={quoted}"
