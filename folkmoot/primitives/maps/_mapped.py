"""The base class of proxies that store their data in a map, such as `Set` and `Tree`.

Each subclass decides what the keys mean. The guarantees in `map.py` apply to each key.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Generic, TypeVar, Unpack

from folkmoot.primitives.base.direct_marks import direct
from folkmoot.primitives.base.options import ReadOptions
from folkmoot.primitives.base.proxy import Proxy
from folkmoot.primitives.maps.map import Map
from folkmoot.primitives.values.encoding import Codec, CodecName

if TYPE_CHECKING:
    from folkmoot.client.client import ResourceHandle

V = TypeVar("V")


class Mapped(Proxy, Generic[V]):
    """A proxy that delegates to `_map`, a `Map` of the same resource with values of type `V`."""

    def __init__(
        self,
        resource: ResourceHandle,
        type: type[V] | object = None,
        *,
        codec: CodecName | Codec[V] = "msgpack",
    ) -> None:
        super().__init__(resource)
        self._map: Map[V] = Map(resource, type, codec=codec)

    @property
    def revision(self) -> int:
        """The highest revision written through this object. Pass it to a read as `at_least=`."""
        return max(self._revision, self._map.revision)

    @direct
    async def describe(self, **options: Unpack[ReadOptions]) -> Any:
        """Return the `MapDescription` of the underlying map."""
        return await self._map.describe(**options)
