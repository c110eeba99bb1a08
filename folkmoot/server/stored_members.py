"""Reads the membership from a data directory, and decides whether a server may start on it.

Nothing here locks or changes the directory, which may turn out to be another server's.

A member's ID can differ from the `node_id` in its configuration file, because the cluster assigns
an ID to each server that joins. After a recovery, it can even assign one that the file lists for
another host. The registered address distinguishes this from a server that has the wrong disk.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from contextlib import closing, suppress
from typing import TypeVar

from folkmoot.core.config import NodeConfig, StorageConfig
from folkmoot.core.errors import StorageError
from folkmoot.core.protocol.batch import FLAG_CONFIGURATION
from folkmoot.core.protocol.identity import Identity
from folkmoot.core.raft.membership import Configuration, effective
from folkmoot.core.replica.membership.founding import required_node_id
from folkmoot.core.snapshot.bootstrap import Bootstrap
from folkmoot.core.snapshot.compaction_policy import decode_members
from folkmoot.server.storage.backups.live_copy import current_manifest
from folkmoot.server.storage.backups.rescue_folder import replay_manifest
from folkmoot.server.storage.disk.files import Files
from folkmoot.server.storage.disk.memory import MemoryFiles
from folkmoot.server.storage.disk.scratch_copy import OverlayFiles
from folkmoot.server.storage.log_store import LogStore
from folkmoot.server.storage.metadata.manifest import replace_manifest

T = TypeVar("T")
_ATTEMPTS = 5
"""An attempt can fail because a running server changes the files while they are read."""


def read_store(files: Files, config: StorageConfig, read: Callable[[LogStore], T]) -> T:
    """Call `read` with the directory's snapshot and the log after it. Raises StorageError."""

    def attempt() -> T:
        with closing(OverlayFiles(files, MemoryFiles())) as overlay:
            replace_manifest(overlay, replay_manifest(current_manifest(files)))
            return read(LogStore(overlay, config, None))

    for _ in range(_ATTEMPTS - 1):
        with suppress(StorageError):
            return attempt()
    return attempt()


def stored_members(store: LogStore) -> Configuration:
    """Return the store's latest configuration, without loading its state."""
    members = Bootstrap.decode(store.identity.bootstrap).configuration
    if store.compaction.index:
        source = store.snapshot.read_back()
        deque(source.records(), maxlen=0)
        saved = decode_members(source.configuration)
        members = saved if saved.index else members
    log = store.batches(store.compaction.index + 1)
    return effective(members, [one for one in log if one.flags & FLAG_CONFIGURATION])


def check_owner(files: Files, config: NodeConfig, found: Identity) -> None:
    """Raise StorageError if a used directory belongs to another member than the configured one."""
    if required_node_id(config, found) in (0, found.node_id):
        return
    mismatch = (
        f"{files.describe('')} belongs to node {found.node_id}, this is node {config.node_id}"
    )
    own_address = config.member().peer_address
    registered = read_store(files, config.storage, stored_members).members.get(found.node_id)
    if registered is None:
        # Such a directory has no vote, and the cluster decides whether its join continues.
        if not config.join.addresses:
            raise StorageError(
                f"{mismatch}, and the directory's node was removed or has not finished joining: "
                "use this member's directory, or pass --join again to finish the join"
            )
    elif registered.peer_address != own_address:
        raise StorageError(
            f"{mismatch}. The directory is registered at {registered.peer_address}, not at "
            f"{own_address}: keep it, and use this member's directory. If you are moving node "
            f"{found.node_id} here, set node_id = {found.node_id}, and give that member this "
            "server's addresses in the member list"
        )
