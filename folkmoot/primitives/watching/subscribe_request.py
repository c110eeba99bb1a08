"""Represents a watch's or topic reader's subscription in the session's request table."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING

from folkmoot.core.errors import UsageError
from folkmoot.core.session.requests import Ending, Request
from folkmoot.primitives.watching.subscription_table import Filter, SubscribedMachine

if TYPE_CHECKING:
    from folkmoot.core.client.resource import ResourceHandle


class SubscribeRequest(Request):
    """Registers one watch or topic reader as a user of a subscription on the servers.

    A session's readers with the same resource and filter share that subscription.
    """

    reopens = True
    resource: ResourceHandle
    key: Filter

    def __init__(
        self,
        resource: ResourceHandle,
        which: Filter,
        interrupted: Callable[[], None],
        ended: Callable[[Ending], None],
    ) -> None:
        self.resource, self.key = resource, which
        self._interrupted, self._ended = interrupted, ended

    async def subscribe(self) -> int:
        """Subscribe, and return the revision after which changes arrive as events."""
        call = self.resource.send(SubscribedMachine.subscribe, *self.key)
        self.resource.client.requests.resent(self, call)
        return await call.wait()

    def undo(self) -> None:
        """Unsubscribe."""
        with suppress(UsageError):  # a forked process has no subscriptions
            self.resource.undo(SubscribedMachine.unsubscribe, *self.key)

    def on_interrupted(self) -> None:
        """Have the reader subscribe again at its next read."""
        self._interrupted()

    def on_end(self, ending: Ending) -> None:
        """End the reader."""
        self._ended(ending)
