"""A cluster's initial members, and the limits that its replicated state depends on.

Pure: no I/O, no clock, no randomness.

Each member stores these in its data directory at its first start, and from then on ignores the
corresponding settings (`server/startup.py`). Replicated limits determine the results of
entries, so changing one could lose data:

1. A 400 KiB value, which `value_bytes_max` allows, is written and acknowledged.
2. The servers restart with a `value_bytes_max` of 100 KiB.
3. Each server replays the log after its snapshot, and now rejects the write. The value is lost,
   possibly on only some members.

The handshake between members detects a member that was first started with different limits.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import attrs

from folkmoot.core import lazy_attrs
from folkmoot.core.config import LimitsConfig, NodeConfig, replicated_limits, with_replicated_limits
from folkmoot.core.errors import RemoteProtocolError, StorageCorrupt
from folkmoot.core.protocol.codec import is_dict_of, pack, unpack
from folkmoot.core.protocol.levels import Calls, Levels, higher
from folkmoot.core.raft import Configuration
from folkmoot.core.types import NodeId

_FRAME_OVERHEAD_BYTES = 4096


@lazy_attrs.frozen
class Bootstrap:
    """The settings that are fixed when a cluster is created."""

    configuration: Configuration
    limits: Mapping[str, int]
    """The limits that affect the results of entries, by name. They must match on all members."""
    cluster: str | None = None
    """The cluster's name, or None if an earlier release did not store it."""
    succeeds: Sequence[bytes] = ()
    """The IDs of clusters that lost their majority and were recovered as this one."""

    @classmethod
    def of(cls, config: NodeConfig, levels: Levels, calls: Calls | None = None) -> Bootstrap:
        """Build the record from a member's settings.

        `levels` and `calls` are the feature levels and state machine calls that it supports.
        """
        members = config.members or (config.member(),)
        first = Configuration.bootstrap(members)
        first = attrs.evolve(first, levels=higher({}, levels), calls=calls or {})
        return cls(first, replicated_limits(config.limits), config.cluster)

    def limits_for(self, configured: LimitsConfig) -> LimitsConfig:
        """Return a server's limits, with the cluster's replicated ones in place of its own.

        A default `frame_bytes_max` grows to fit the cluster's largest write, because a `shared://`
        server has no settings. Raises ConfigError if another value is too small.
        """
        sizes = (self.limits.get(f"{part}_bytes_max", 0) for part in ("name", "key", "value"))
        needed_bytes = sum(sizes) + _FRAME_OVERHEAD_BYTES
        if LimitsConfig().frame_bytes_max == configured.frame_bytes_max < needed_bytes:
            configured = attrs.evolve(configured, frame_bytes_max=needed_bytes)
        return with_replicated_limits(configured, self.limits)

    def encode(self) -> bytes:
        """Serialize the record for the data directory."""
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
            if type(limits) is dict:  # 0.1.0 accepted and stored floats, as in `sessions_max=1e4`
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
    """Return the replicated limits that differ, as {name: (our value, their value)}."""
    pairs = {
        name: (value, theirs.get(name, value)) for name, value in replicated_limits(ours).items()
    }
    return {name: pair for name, pair in pairs.items() if pair[0] != pair[1]}


def check_peer_limits(node_id: NodeId, ours: LimitsConfig, theirs: Mapping[str, object]) -> None:
    """Raise RemoteProtocolError, naming both values, if a member's replicated limits differ."""
    found = differing(ours, theirs)
    if found:
        each = ", ".join(f"limits.{name} {value}" for name, (_, value) in found.items())
        own = ", ".join(f"{value}" for value, _ in found.values())
        raise RemoteProtocolError(
            f"member {node_id} has {each}, this server {own}: these must be the same on all "
            "members; start the member that has no data yet with the other members' limits"
        )
