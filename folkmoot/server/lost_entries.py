"""Detects a log that ends before the index in the file `applied`.

That index was committed and synced, so no crash explains such a log. Recovery cannot tell it from a
torn write, because a bad block usually destroys the durability mark along with the last records.
A sole voter then refuses to start, because it would issue the lost entries' tokens and IDs again.
Any other member starts and catches up. `applied` keeps that index until the log has passed it.
"""

from __future__ import annotations

from typing import NamedTuple

from folkmoot.core.diagnostics.damage_advice import REJOIN
from folkmoot.server.storage.log_store import LogStore
from folkmoot.server.stored_members import stored_members


class LostEntries(NamedTuple):
    """The committed entries that are missing from the end of a member's log."""

    last_index: int
    old_index: int
    is_alone: bool

    def describe(self, where: object) -> str:
        """State the loss in the directory `where`, without a remedy."""
        return (
            f"the log in {where} is damaged: it ends at index {self.last_index}, but had reached "
            f"index {self.old_index}. Acknowledged writes may be missing"
        )

    def advise(self, where: object) -> str:
        """State the loss, its consequence for a server on this directory, and the remedy."""
        if not self.is_alone:
            return (
                f"{self.describe(where)}, and fencing tokens and IDs may repeat if no other member "
                "has them. Check the disk, and let this member catch up from the others. If it "
                f"stops instead, replace it. {REJOIN}"
            )
        return (
            f"{self.describe(where)}, and a server would issue their fencing tokens and IDs again. "
            "Check the disk, and run `folkmoot snapshot save FILE --data DIR`. Then move DIR away, "
            "and run `folkmoot snapshot restore FILE --embedded --data-dir DIR --after "
            f"{self.old_index}`. For a server with addresses, pass its options instead of "
            "--embedded"
        )


def find_lost_entries(store: LogStore) -> LostEntries | None:
    """Return what the log lacked when it was opened. Do not pass a copy of a growing log."""
    last_index, old_index = store.recovered.last_index, store.applied.last_index
    if last_index >= old_index:
        return None
    configuration, node_id = stored_members(store), store.identity.node_id
    # An abandoned join discards the log, but not `applied`. The new log passes that index before it
    # reaches the entry that admits this server again.
    if node_id not in configuration.members:
        return None
    return LostEntries(last_index, old_index, configuration.is_alone(node_id))
