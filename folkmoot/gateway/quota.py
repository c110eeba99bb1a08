"""Counts the use of a limited resource, in total and per caller."""

from collections.abc import Iterator
from contextlib import contextmanager

from folkmoot.gateway.problems import overloaded


class Quota:
    """A limit that refuses at once instead of queueing."""

    def __init__(self, what: str, limit: int, parent: "Quota | None" = None) -> None:
        self.used = 0
        self._what = what
        self._limit = limit
        self._parent = parent

    def share(self) -> "Quota":
        """Return a quota for one access token: a quarter of this one, leaving room for other
        tokens.
        """
        return Quota(f"{self._what} per token", max(1, self._limit // 4), self)

    def take(self, amount: int = 1) -> None:
        """Use some of the quota, or raise a Problem."""
        if self.used + amount > self._limit:
            raise overloaded(self._what, self._limit)
        if self._parent is not None:
            self._parent.take(amount)
        self.used += amount

    def give(self, amount: int = 1) -> None:
        """Reverse `take`."""
        self.used -= amount
        if self._parent is not None:
            self._parent.give(amount)

    @contextmanager
    def hold(self, amount: int = 1) -> Iterator[None]:
        """Use some of the quota during a block."""
        self.take(amount)
        try:
            yield
        finally:
            self.give(amount)
