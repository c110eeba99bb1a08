"""Token handling shared by the fencing helpers."""

from __future__ import annotations

from folkmoot import UsageError
from folkmoot.client.resource import Fence


def token_of(grant: Fence | int) -> int:
    """Return the fencing token of a grant.

    Args:
        grant: A held lock or term, or its fencing token.

    Raises:
        UsageError: The token is not a positive integer. A malformed HTTP header gives token 0.
    """
    token = grant if isinstance(grant, int) else getattr(grant, "token", 0) or grant.fence[1]
    if type(token) is not int or token < 1:
        raise UsageError(f"{grant!r} has no fencing token: pass a held grant, or its token")
    return token
