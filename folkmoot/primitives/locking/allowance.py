"""What a rate limiter reports to its callers."""

from __future__ import annotations

import math

import attrs

from folkmoot.core import lazy_attrs
from folkmoot.core.public_names import publish


@lazy_attrs.define
class Allowance:
    """The permits that a call of a rate limiter took, and what remained afterwards."""

    name: str
    """The limiter's name."""
    count: int
    """The number of permits that the call took, less those refunded since."""
    limit: int
    """The most permits that can be available: a quota's `rate`, or else the `burst`."""
    remaining: int
    """The number of permits that were still available."""
    reset_after: float
    """Seconds from the call until all `limit` permits are available again."""
    receipt: int = attrs.field(repr=False)
    """Tells the limiter when the permits were issued, for a refund."""

    def __deepcopy__(self, memo: object) -> Allowance:
        return self  # a refund in a transaction must count against the original

    @property
    def headers(self) -> dict[str, str]:
        """The HTTP headers `RateLimit-Limit`, `RateLimit-Remaining` and `RateLimit-Reset`."""
        return {
            "RateLimit-Limit": str(self.limit),
            "RateLimit-Remaining": str(self.remaining),
            "RateLimit-Reset": str(math.ceil(self.reset_after)),
        }


publish(globals())
