"""What a server does with a directory of an earlier format before it writes to it.

The first write migrates the directory (see `LogStore`), and a server writes before it applies its
log. So the log is replayed once beforehand: any error that would stop the server is raised while
the earlier release can still take over.

Before 0.1.0, there was no limit on the work of applying one batch. If today's limit changes the
result of such a log, a sole member saves the correct state as a snapshot and drops the log, so that
no server applies that log with the limit. A member of a larger cluster refuses to start instead.
"""

from __future__ import annotations

import hashlib
from collections.abc import Generator
from contextlib import suppress

from folkmoot.core.config import NodeConfig
from folkmoot.core.errors import StorageError
from folkmoot.core.protocol.codec import pack
from folkmoot.core.state.machine import Registry
from folkmoot.server.replay import EntryFault, Replay, predates_work_limits
from folkmoot.server.storage.log_store import LogStore

Step = tuple[int, int]
"""Progress: the current index and the last index."""


def check_log(
    store: LogStore, config: NodeConfig, registry: Registry
) -> Generator[Step, None, Replay | None]:
    """Replay an old log without changing the directory.

    Returns the replay if the caller must pass it to `replace_log`, and otherwise None. Raises
    StorageError if the log needs to be replaced, but this server is not the only member.
    """
    if not predates_work_limits(store):
        if store.needs_migration:
            yield from _replay(store, config, registry, limit_work=True)
        return None
    with_limits = _digest((yield from _replay(store, config, registry, limit_work=True)))
    original = yield from _replay(store, config, registry, limit_work=False)
    is_alone = original.members.is_alone(config.node_id)
    if _digest(original) == with_limits:
        was_interrupted = is_alone and not store.needs_migration
        return original if was_interrupted else None
    if not is_alone:  # its last entries may be uncommitted, so they cannot go into a snapshot
        raise StorageError(
            f"{config.data_dir} was written before 0.1.0, and its log has a batch too large to "
            "migrate on one member of a cluster. The directory is unchanged. Run `folkmoot "
            "snapshot save FILE --data DIRECTORY` on the last leader's directory, then `folkmoot "
            "snapshot restore FILE` with a new directory on each member"
        )
    return original


def replace_log(store: LogStore, replay: Replay) -> Generator[Step, None, None]:
    """Replace the log with a snapshot. After a crash, the next start repeats this."""
    store.migrate()
    for _ in replay.compact():
        yield store.last_index, store.last_index
    store.trim(store.compaction.index)
    store.sweep()


def _replay(
    store: LogStore, config: NodeConfig, registry: Registry, *, limit_work: bool
) -> Generator[Step, None, Replay]:
    replay = Replay(store, config, registry)
    for _ in replay.restore():
        yield 0, store.last_index
    replay.state.limit_work(enabled=limit_work)
    try:
        for batch in replay.apply():
            yield batch.first_index, store.last_index
    except EntryFault as fault:
        error = fault.__cause__ or fault
        raise error from error.__cause__
    return replay


def _digest(replay: Replay) -> bytes:
    """Hash the resources, and how many commands each session has applied."""
    digest = hashlib.sha256(pack([(one.id, one.sequence) for one in replay.state.sessions]))
    for _, resource in sorted(replay.state.directory.resources.items()):
        digest.update(pack(resource.identity()))
        with suppress(Exception):  # a server also starts with a machine whose snapshot() fails
            digest.update(resource.pack_state("snapshot"))
    return digest.digest()
