"""Tracks lost grants that were acquired without a `with` block, until the application notices.

When such a grant is lost, there is no block to cancel. If the session expired while the process was
paused, the code that acquired the grant would continue writing in the next session. To stop it, its
first write without `fence=` raises SessionExpired.
"""

from __future__ import annotations

from contextvars import ContextVar
from typing import Any, Protocol
from weakref import ref

from folkmoot.core.errors import SessionExpired
from folkmoot.runtime.backend import ON_BEHALF_OF, caller

THREAD_REQUEST: ContextVar[object] = ContextVar("folkmoot_request", default=None)
"""Identifies the unit of work, such as a web request, that a reused thread is serving. Set once the
thread acquires a grant (see `sync/runtime/blocks.py`).
"""


class LostGrant(Protocol):
    """The part of a claim that this module uses."""

    is_loss_reported: bool

    @property
    def title(self) -> str:
        """The grant's name in messages."""


def acquirer(who: object) -> ref[Any]:
    """Return a weak reference that identifies the acquirer of a grant.

    That is the task or thread `who`, or the thread's current unit of work (THREAD_REQUEST) if it
    has one.
    """
    return ref((ON_BEHALF_OF.get() and THREAD_REQUEST.get()) or who)


class UnreportedLosses(dict[ref[Any], dict[str, LostGrant]]):
    """Lost grants by acquirer and title. An entry is removed when its acquirer is collected."""

    def add(self, acquired_by: ref[Any], grant: LostGrant) -> None:
        """Record a loss."""
        if (alive := acquired_by()) is not None:
            self.setdefault(ref(alive, lambda key: self.pop(key, None)), {})[grant.title] = grant

    def acquired_again(self, acquired_by: ref[Any], title: str) -> None:
        """Forget the lost grant named `title`, because the same caller has acquired it again."""
        self.get(acquired_by, {}).pop(title, None)

    @property
    def is_any_pending(self) -> bool:
        """Whether `check_write` would raise for some caller."""
        grants = (grant for lost in tuple(self.values()) for grant in lost.values())
        return not all(grant.is_loss_reported for grant in grants)

    def check_write(self) -> None:
        """Raise SessionExpired, once, if the caller has lost a grant without knowing."""
        for grant in self.pop(acquirer(caller()), {}).values():
            if not grant.is_loss_reported:
                raise SessionExpired(
                    f"this write was not sent: {grant.title}, which this code acquired, was lost "
                    "with its session. Acquire it again before continuing"
                )
