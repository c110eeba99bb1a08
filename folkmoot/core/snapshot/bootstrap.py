"""The beginning of a cluster: its first members, and the limits that its state depends on.

Pure: no I/O, no clock, no randomness. Each member's data directory keeps it from the first start
on, and nothing of it is read from a configuration again (`core/server/startup.py`).

THE LIMITS THAT ARE REPLICATED decide what entries do, so they are a part of the state:

    1. a value of 400 KiB is written, which `value_bytes_max` allows, and acknowledged.
    2. the servers are started again, with a `value_bytes_max` of 100 KiB.
    3. each applies the log behind its snapshot again, and by that limit would refuse the value: it
       would be lost, or lost on some members only.

A member that was given others at its first start is found out when members greet one another.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import attrs

from folkmoot.core import lazy_attrs
from folkmoot.core.config import LimitsConfig, NodeConfig, replicated_limits
from folkmoot.core.errors import RemoteProtocolError, StorageCorrupt
from folkmoot.core.protocol.levels import Calls, Levels, higher
from folkmoot.core.raft import Configuration
from folkmoot.core.types import NodeId
from folkmoot.transport.codec import is_dict_of, pack, unpack


@lazy_attrs.frozen
class Bootstrap:
    """The beginning of a cluster."""

    configuration: Configuration
    limits: Mapping[str, int]
    """Those that are replicated, by name."""
    cluster: str | None = None
    """Its name. None: an earlier release kept none."""
    succeeds: Sequence[bytes] = ()
    """The ids of clusters that lost their majority, and go on as this one (see `recover`)."""

    @classmethod
    def of(cls, config: NodeConfig, levels: Levels, calls: Calls | None = None) -> Bootstrap:
        """Return what a member's configuration says, and its program knows."""
        members = config.members or (config.member(),)
        first = Configuration.bootstrap(members)
        first = attrs.evolve(first, levels=higher({}, levels), calls=calls or {})
        return cls(first, replicated_limits(config.limits), config.cluster)

    def encode(self) -> bytes:
        """Return what a data directory keeps."""
        more = {"succeeds": [*self.succeeds]} if self.succeeds else {}
        kept = {"limits": self.limits, "cluster": self.cluster, **more}
        return pack({**self.configuration.encode(), **kept})

    @classmethod
    def decode(cls, data: bytes) -> Bootstrap:
        """Rebuild from `encode`'s bytes. Raises StorageCorrupt."""
        try:
            fields = {**unpack(data)}
            limits, cluster = fields.pop("limits", {}), fields.pop("cluster", None)
            succeeds = fields.pop("succeeds", ())
            if type(limits) is dict:  # 0.1.0 took `sessions_max=1e4`, and kept it so
                limits = {name: _whole(most) for name, most in limits.items()}
            if not is_dict_of(int, limits) or not {bytes}.issuperset(map(type, succeeds)):
                raise TypeError(f"limits {limits!r:.80}, earlier clusters {succeeds!r:.80}")
            return cls(Configuration.decode(fields, 0), limits, cluster, succeeds)
        except (RemoteProtocolError, TypeError) as error:
            raise StorageCorrupt(
                f"the first members and limits in MANIFEST cannot be read: {error}; use the "
                "release that wrote this directory, or rebuild this member from the others"
            ) from error


def _whole(number: object) -> object:
    return int(number) if type(number) is float and number.is_integer() else number


def differing(ours: LimitsConfig, theirs: Mapping[str, object]) -> dict[str, tuple[int, object]]:
    """Return the replicated limits that differ, by name: ours, theirs."""
    pairs = {
        name: (value, theirs.get(name, value)) for name, value in replicated_limits(ours).items()
    }
    return {name: pair for name, pair in pairs.items() if pair[0] != pair[1]}


def check_peer_limits(node_id: NodeId, ours: LimitsConfig, theirs: Mapping[str, object]) -> None:
    """Raise RemoteProtocolError, naming both values, where a member has other limits."""
    found = differing(ours, theirs)
    if found:
        each = ", ".join(f"limits.{name} {value}" for name, (_, value) in found.items())
        own = ", ".join(f"{value}" for value, _ in found.values())
        raise RemoteProtocolError(
            f"member {node_id} has {each}, this server {own}: these must be the same on all "
            "members; start the one that has no data yet with those of the others"
        )
