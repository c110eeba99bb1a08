"""How `folkmoot lock` and similar commands tell their programs which grants they hold for them."""

from __future__ import annotations

import json
import os

from folkmoot.runtime.system.processes import posix_session

_VARIABLE = "_FOLKMOOT_GRANTS"


def inherited_grants() -> list[tuple[str, int]]:
    """Return the resource name and the token of each enclosing command's grant.

    A daemon has none: it has left the command's POSIX session, and no command waits for it.
    """
    session, grants = json.loads(os.environ.get(_VARIABLE) or "[0, []]")
    return [(name, token) for name, token in grants if session == posix_session()]


def grant_variables(name: str, token: int) -> dict[str, str]:
    """Return the environment variables for a program that runs under this grant."""
    grants = [*inherited_grants(), (name, token)]
    return {"FOLKMOOT_TOKEN": str(token), _VARIABLE: json.dumps([posix_session(), grants])}
