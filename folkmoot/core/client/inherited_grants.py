"""How `folkmoot lock` and similar commands tell their programs which grants they hold for them."""

from __future__ import annotations

import json
import os

_VARIABLE = "_FOLKMOOT_GRANTS"


def inherited_grants() -> list[tuple[str, int]]:
    """Return the resource name and the token of each enclosing command's grant."""
    return [(name, token) for name, token in json.loads(os.environ.get(_VARIABLE) or "[]")]


def grant_variables(name: str, token: int) -> dict[str, str]:
    """Return the environment variables for a program that runs under this grant."""
    grants = json.dumps([*inherited_grants(), (name, token)])
    return {"FOLKMOOT_TOKEN": str(token), _VARIABLE: grants}
