"""The identity of a data directory, which is stored on disk and exchanged between members.

Pure: no I/O, no clock, no randomness.
"""

from __future__ import annotations

from folkmoot.core import lazy_attrs
from folkmoot.core.types import NodeId

NO_CLUSTER = bytes(16)
"""The placeholder in a directory whose cluster has not been assigned an ID yet."""
NEVER_RESTORED = bytes(16)


@lazy_attrs.frozen
class Identity:
    """The member and cluster that a data directory belongs to."""

    directory_id: bytes
    """16 random bytes, chosen when the directory is created. Only a copy has the same ID."""
    node_id: NodeId
    """The member's ID. In the identity that a caller expects to find, 0 matches any member."""
    bootstrap: bytes
    """The cluster's encoded initial configuration (core/snapshot/bootstrap.py).

    It can be replaced until the cluster has an ID, because nothing depends on it before then.
    """
    cluster_id: bytes = NO_CLUSTER
    """16 bytes that the initial members agree on. They are checked on every connection."""
    is_founded: bool = False
    """Whether all initial members have stored the cluster ID, which allows this one to vote."""
    restore_id: bytes = NEVER_RESTORED
    """The ID of the restore that created this directory from a backup, if any."""

    @property
    def is_blank(self) -> bool:
        """Whether the directory has no cluster ID yet, and was not restored from a backup."""
        return (self.cluster_id, self.restore_id) == (NO_CLUSTER, NEVER_RESTORED)

    @property
    def has_cluster(self) -> bool:
        """Whether the cluster's id is known here."""
        return self.cluster_id != NO_CLUSTER
