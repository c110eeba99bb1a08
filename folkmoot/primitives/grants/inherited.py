"""The grants that enclosing `folkmoot lock` commands hold for this process.

Such a command renews its grant until this process has ended, so waiting for it would never end.
"""

from __future__ import annotations

import json
import os

from folkmoot.core.errors import FolkmootError, UsageError
from folkmoot.primitives.grants.claim import Claim

VARIABLE = "_FOLKMOOT_GRANTS"
"""The environment variable with the name and token of each grant, as JSON."""


def _inherited() -> list[tuple[str, int]]:
    return [(name, token) for name, token in json.loads(os.environ.get(VARIABLE) or "[]")]


def grant_variables(name: str, token: int) -> dict[str, str]:
    """Return the environment variables for a program that runs under this grant."""
    return {"FOLKMOOT_TOKEN": str(token), VARIABLE: json.dumps([*_inherited(), (name, token)])}


async def check_not_inherited(claim: Claim) -> None:
    """Raise UsageError if a queued claim cannot be granted before an enclosing command ends."""
    tokens = {token for name, token in _inherited() if name == claim.resource.name}
    if not tokens:
        return
    try:
        state, _ = await claim.resource.query("describe")
    except FolkmootError:
        return  # the wait itself reports or outlasts the failure
    holders = [state["leader"]] if "leader" in state else state.get("holders", [])
    enclosing = sum(holder is not None and holder[0] in tokens for holder in holders)
    if enclosing and not claim.token and (claim.kind.is_exclusive or enclosing == len(holders)):
        raise UsageError(
            f"{claim.title} is not reentrant: the `folkmoot` command that runs this program holds "
            "it, and would wait for this program. Do not request it again, or pass a timeout"
        )
