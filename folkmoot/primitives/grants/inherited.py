"""Refuses to wait for a grant that an enclosing `folkmoot lock` command holds for this process.

Such a command renews its grant until this process has ended, so waiting for it would never end.
"""

from __future__ import annotations

from folkmoot.client.inherited_grants import inherited_grants
from folkmoot.core.errors import FolkmootError, UsageError
from folkmoot.primitives.grants.claim import Claim


async def check_not_inherited(claim: Claim) -> None:
    """Raise UsageError if a queued claim cannot be granted before an enclosing command ends."""
    tokens = {token for name, token in inherited_grants() if name == claim.resource.name}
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
