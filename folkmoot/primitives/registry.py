"""Registry: which instances of a service are there, where, and whether they are healthy.

WHAT IT PROMISES. An instance is listed from the entry that registers it to the one in which it
leaves, or its session ends: a process that dies is gone after the session's timeout, 5 s. Where the
session alone was lost, it is registered again under the next one.

The machine behind it is in `registry_machine.py`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Unpack

import attrs

from folkmoot.core.errors import UsageError
from folkmoot.core.types import Duration
from folkmoot.core.usage_hints import instead
from folkmoot.primitives._kept import Kept
from folkmoot.primitives._mapped import Mapped
from folkmoot.primitives._options import ReadOptions
from folkmoot.primitives._watch import BUFFER_EVENTS, Watch, WatchEvent
from folkmoot.primitives.map_types import Range
from folkmoot.primitives.map_watch import MapChange, MapSource

if TYPE_CHECKING:
    from folkmoot.core.client.client import ResourceHandle

TURNS_MAX = 1000
"""For so many services a proxy remembers whose turn it is."""


@attrs.frozen
class Instance:
    """One instance of a service."""

    address: str
    metadata: dict[str, Any] = attrs.field(factory=dict)
    is_healthy: bool = True


class Registration(Kept[Instance]):
    """An instance that is listed while its body runs: `name`, `set_healthy(False)`."""

    async def set_healthy(self, is_healthy: bool, *, timeout: Duration | None = None) -> None:
        """Say whether it can be used. Watches hear Changed."""
        await self._update(lambda old: attrs.evolve(old, is_healthy=is_healthy), timeout)

    async def set_metadata(
        self, metadata: dict[str, Any], *, timeout: Duration | None = None
    ) -> None:
        """Say something else of it: its load, say. Watches hear Changed."""
        await self._update(lambda old: attrs.evolve(old, metadata=metadata), timeout)


@instead(
    {
        "with": 'async with registry.register("api", "10.0.0.1:80"):',
        "async with": 'async with registry.register("api", "10.0.0.1:80"):',
        "await": 'await registry.instances("api")',
        "discover": 'await registry.instances("api")',
    }
)
class Registry(Mapped[Instance]):
    """Services and their instances, in all processes that use the registry's name.

    Making one does no I/O. Any operation may raise ResourceDeleted, ResourceTypeError and
    ClosedError (not applied), and, when the session is lost, SessionExpired (not applied) or
    OutcomeUnknown (perhaps applied).
    """

    def __init__(self, resource: ResourceHandle) -> None:
        super().__init__(resource, Instance)
        self._turns: dict[str, int] = {}

    def register(
        self, service: str, address: str, metadata: dict[str, Any] | None = None
    ) -> Registration:
        """Be an instance of a service around a body: `async with registry.register(...) as me`."""
        instance = Instance(address, metadata or {})
        values = self._map._values  # noqa: SLF001 - of the same kit
        return Registration(self._resource, values, _prefix(service), instance)

    async def instances(
        self, service: str, *, unhealthy: bool = False, **options: Unpack[ReadOptions]
    ) -> list[Instance]:
        """Return the instances of a service, in a fixed order; also those that are `unhealthy`."""
        items = await self._map.items(prefix=_prefix(service), **options)
        found: list[tuple[str, object]] = [
            item for item in items if item[0].rpartition("/")[0] == service
        ]
        found.sort(key=lambda item: _age(item[0]))
        readable = (one for _, one in found if isinstance(one, Instance))
        return [one for one in readable if one.is_healthy or unhealthy]

    async def pick(self, service: str, **options: Unpack[ReadOptions]) -> Instance | None:
        """Return a healthy instance, or None. This object takes those of each service in turn.

        It begins at random, so that new objects and processes do not all go to the same one.
        """
        found = await self.instances(service, **options)
        if not found:
            return None
        last = self._turns.pop(service, None)
        turn = self._client.random.randrange(len(found)) if last is None else last + 1
        self._turns[service] = turn
        if len(self._turns) > TURNS_MAX:
            del self._turns[next(iter(self._turns))]
        return found[turn % len(found)]

    async def services(self, **options: Unpack[ReadOptions]) -> list[str]:
        """Return the names of all services that have an instance, in order."""
        names = await self._map.keys(**options)
        return sorted({name.rpartition("/")[0] for name in names} - {""})

    async def describe(self, **options: Unpack[ReadOptions]) -> Any:
        """Return what an operator wants to know."""
        return await self._map.describe(**options)

    def watch(
        self, service: str = "", *, initial: bool = False, buffer: int = BUFFER_EVENTS
    ) -> Watch[MapChange[Instance]]:
        """Return a watch of a service's instances, or of all, to be entered with `async with`.

        It yields Changed and Deleted, whose `key` is "SERVICE/NUMBER", and, where some were missed,
        Resync with all there are. With `initial`, a Resync comes first.
        """
        if not service:
            return self._map.watch(initial=initial, buffer=buffer)
        where = _Service(_prefix(service))
        source = MapSource(self._resource, where, self._map._values)  # noqa: SLF001 - of the kit
        return _ServiceWatch(self._resource, source, initial=initial, buffer=buffer)


class _Service(Range):
    """The instances of one service: not those of "api/v2" for "api"."""

    def __contains__(self, key: str) -> bool:
        return key.rpartition("/")[0] + "/" == self.prefix


class _ServiceWatch(Watch[MapChange[Instance]]):
    """A watch of one service. The servers send all that has its prefix."""

    source: MapSource[Instance]

    def take(self, event: WatchEvent) -> None:
        """Buffer an event, unless it is of another service."""
        if event.kind == "cleared" or event.payload[0] in self.source.where:
            super().take(event)


def _prefix(service: str) -> str:
    if type(service) is not str or not service:
        raise UsageError(f"service {service!r}: give its name")
    return service + "/"


def _age(name: str) -> tuple[int, ...]:
    """Return what sorts instances by the sessions that have registered them."""
    parts = name.rpartition("/")[2].split(".")
    return tuple(int(part) if part.isdecimal() else 0 for part in parts)
