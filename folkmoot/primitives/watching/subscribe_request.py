"""Represents a watch's or topic reader's subscription in the session's request table."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING

from folkmoot.client.session.events import DELETED
from folkmoot.client.session.requests import Ending, Request
from folkmoot.core.errors import UsageError
from folkmoot.primitives.watching.following import last_deletion
from folkmoot.primitives.watching.subscription_table import Filter, SubscribedMachine

if TYPE_CHECKING:
    from folkmoot.client.resource import ResourceHandle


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
        self._revision = 0
        """The revision of the latest subscription, or 0 before the first."""
        self._is_unwatched = False
        """Whether the session of that subscription was lost, and with it any `deleted` event."""

    async def subscribe(self) -> int:
        """Subscribe, and return the revision after which changes arrive as events.

        If the resource was deleted while there was no session, end the reader instead, and return
        the revision of the deletion.
        """
        # Check first, because subscribing would create the resource again.
        if deleted := await self._end_if_deleted():
            return deleted
        call = self.resource.send(SubscribedMachine.subscribe, *self.key)
        self.resource.client.requests.resent(self, call)
        revision = await call.wait()
        if deleted := await self._end_if_deleted():  # between the first check and the command
            return deleted
        # If this session is already lost too, the next subscription must still check.
        self._revision, self._is_unwatched = revision, self.call is not call
        return revision

    async def _end_if_deleted(self) -> int:
        """End the reader if it has missed a deletion. Return that deletion's revision, or 0."""
        deleted = await last_deletion(self.resource) if self._is_unwatched else 0
        if not 0 < self._revision < deleted:
            return 0
        self._interrupted()
        self._ended(Ending(DELETED, deleted))
        return deleted

    def undo(self) -> None:
        """Unsubscribe."""
        with suppress(UsageError):  # a forked process has no subscriptions
            self.resource.undo(SubscribedMachine.unsubscribe, *self.key)

    def on_interrupted(self) -> None:
        """Have the reader subscribe again at its next read."""
        self._is_unwatched = True
        self._interrupted()

    def on_end(self, ending: Ending) -> None:
        """End the reader."""
        self._ended(ending)
