"""Whose a data directory is: what the storage keeps of it, and what members tell each other.

Pure: no I/O, no clock, no randomness.
"""

from __future__ import annotations

from folkmoot.core import lazy_attrs
from folkmoot.core.types import NodeId

NO_CLUSTER = bytes(16)
"""The cluster id of a directory whose cluster has none yet."""
NEVER_RESTORED = bytes(16)


@lazy_attrs.frozen
class Identity:
    """Whose directory it is."""

    directory_id: bytes
    """16 random bytes, made with the directory. No other one has them, except a copy of it."""
    node_id: NodeId
    """0, of one that is looked for: whichever it is."""
    bootstrap: bytes
    """What the cluster begins with (core/snapshot/bootstrap.py).

    As long as the cluster has no id, a later one takes its place: nothing has come of the first.
    """
    cluster_id: bytes = NO_CLUSTER
    """16 bytes that guard every connection, once the first members have agreed on them."""
    is_founded: bool = False
    """Whether all of them have stored that id, so that this one may vote."""
    restore_id: bytes = NEVER_RESTORED
    """Names the restore that the directory was made by, if it was made from a backup."""

    @property
    def is_blank(self) -> bool:
        """Whether nothing has come of the directory yet."""
        return (self.cluster_id, self.restore_id) == (NO_CLUSTER, NEVER_RESTORED)

    @property
    def has_cluster(self) -> bool:
        """Whether the cluster's id is known here."""
        return self.cluster_id != NO_CLUSTER
