"""The client side of `Map.get_or_compute`. `computing_machine.py` is the server side."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import TYPE_CHECKING

from folkmoot.client.deadline import LAST_ANSWER_S, Deadline, Retry
from folkmoot.client.session import outcomes
from folkmoot.client.session.outcomes import OutcomeTracker
from folkmoot.core.errors import FolkmootError, OperationTimeout, SessionExpired, UsageError
from folkmoot.primitives.base.waiting import Wait
from folkmoot.primitives.maps.computing_machine import ComputingMachine
from folkmoot.runtime.backend import caller

if TYPE_CHECKING:
    from folkmoot.client.client import ResourceHandle

_AWAITED_COMPUTATIONS = 2
"""A caller that has waited for this many computations without getting a value runs its own."""
_computing: set[tuple[object, str, object]] = set()
"""The resource, key and caller of each function that is running in this process."""


class Computation:
    """One call's attempts to get the value of a missing key."""

    def __init__(self, resource: ResourceHandle, key: str, left: Deadline) -> None:
        self._resource, self._key, self._left = resource, key, left
        self._request = 0
        """The latest request. The map stores a value only under one that is still computing."""
        self._awaited = 0

    def __str__(self) -> str:
        return f"{self._resource.type_name} {self._resource.name!r}, key {self._key!r}"

    async def take_turn(self) -> bool:
        """Wait while another caller computes the value.

        Returns True if this caller must run its function, or False if it must read the key again.
        """
        resource = self._resource
        if (resource.target, self._key, caller()) in _computing:
            raise UsageError(
                f"{self}: a nested get_or_compute() of the same key would wait for itself: use "
                "another key"
            )
        if self._awaited == _AWAITED_COMPUTATIONS:
            return True
        wait = Wait(
            resource,
            str(self),
            ComputingMachine.folkmoot_end_computing,
            ComputingMachine.folkmoot_stop_waiting,
        )
        self._request, sent = wait.key, OutcomeTracker(outcomes.READ_ONLY)
        try:
            answer = await wait.run(
                ComputingMachine.folkmoot_compute, [self._key], self._left, sent
            )
        except FolkmootError as error:
            await Retry(resource.client, self._left, is_established=False).after(error)
            return False
        if answer is None:
            raise OperationTimeout(
                f"{self}: {await self._name_computing_caller()} is still computing the value; "
                "if it hangs, delete the key to end the computation"
            )
        if answer[0] is True:  # a client of 0.10.0 reports its failure as a text
            return True
        self._awaited += 1
        return False

    async def run(
        self,
        compute: Callable[[], Awaitable[bytes]],
        store: Callable[[int, bytes], Awaitable[object]],
    ) -> bytes:
        """Return the encoded value from `compute`, after offering it to the map.

        A value that the map will discard is offered too, so that one that could not be stored
        raises the same error in every caller.
        """
        running = self._resource.target, self._key, caller()
        _computing.add(running)
        try:
            data = await compute()
            with suppress(SessionExpired):  # another caller has then taken over
                await store(self._request, data)
        except BaseException:
            self._resource.undo(ComputingMachine.folkmoot_end_computing, self._request)
            raise
        finally:
            _computing.discard(running)
        return data

    async def _name_computing_caller(self) -> str:
        with suppress(FolkmootError):  # a server of 0.10.0 lacks the query
            found, _ = await self._resource.query(
                ComputingMachine.folkmoot_computations, self._key, timeout=LAST_ANSWER_S
            )
            for one in found:
                return f"{one['client'] or 'a client'} (session {one['session']})"
        return "another caller"
