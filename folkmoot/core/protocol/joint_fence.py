"""A fence of several grants, all of which must still be held.

Pure: no I/O, no clock, no randomness.

On the wire, a fence is `[resource ID, token]`, repeated for each grant. Its length is even, which
distinguishes it from a `LeaseScope`.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from itertools import chain
from typing import Any, Self

from folkmoot.core.protocol.lease_scope import SCOPE_FIELDS

JOINT_FENCE_LEVEL = 10
"""The feature level from which a fence can name more than one grant."""
GRANTS_MAX = 100


class JointFence(tuple[Any, ...]):
    """The fields of a fence of one or more grants, and the one token that other systems get.

    Tokens of different resources cannot be compared, so that token is not one of the fields.
    """

    token: int

    @classmethod
    def of(cls, grants: Iterable[tuple[int, int]], token: int) -> Self:
        """Join the (resource ID, token) of each grant."""
        fence = cls(chain.from_iterable(grants))
        fence.token = token
        return fence


def is_fence(fields: Sequence[object]) -> bool:
    """Return whether these are the fields of a well-formed fence."""
    count, is_odd = divmod(len(fields), 2)
    return 0 < count <= GRANTS_MAX and not is_odd and {int}.issuperset(map(type, fields))


def has_joint_fence(operation: list[Any]) -> bool:
    """Return whether the fence of a well-formed operation names more than one grant."""
    return len(operation) == 4 and len(operation[3]) not in (2, SCOPE_FIELDS)


def grants_in(fields: Sequence[Any]) -> Iterator[tuple[Any, Any]]:
    """Return the (resource ID, token) of each grant of a fence or a lease scope.

    A scope without a fence has one pair, of None.
    """
    if len(fields) == SCOPE_FIELDS:
        fields = fields[:2]
    return zip(fields[::2], fields[1::2], strict=True)
