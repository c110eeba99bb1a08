"""Tries state machine code on a copy of a member's data, before that code serves.

The code may crash, hang or print, so a trial always runs in a separate process. `folkmoot log
check` and `folkmoot server` start a `TrialProcess`. A `shared://` client instead launches
`shared/boot.py`, which calls `try_machines`, because that request must work across releases.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator

from folkmoot.core.config import NodeConfig
from folkmoot.core.protocol.batch import Batch
from folkmoot.core.state.machine import Registry, is_built_in
from folkmoot.core.state.machine_faults import MachineFault
from folkmoot.core.state.machine_faults.votes import Reports
from folkmoot.server.offline.lost_attributes import attribute_hashes, lost_attributes
from folkmoot.server.replay import EntryFault, Replay
from folkmoot.server.storage.backups.live_copy import open_copy
from folkmoot.server.storage.disk.files import DirectoryFiles
from folkmoot.server.storage.keyring import Keyring


class Trial(Replay):
    """A replay that raises on any machine failure that the member has not already recorded."""

    @property
    def last_index(self) -> int:
        """The index of the last entry in the log."""
        return self._store.last_index

    def _expect(self, reports: Reports) -> None:
        store = self._store
        earlier = [*store.applied.faults, *reports.reported(store.identity.node_id)]
        # Include one index past the log's end: `compact` uses an extra entry to examine a machine
        # whose state cannot be saved.
        self.state.expect(store.last_index + 1, earlier)

    def steps(self, singly_from: int | None = None) -> Iterator[Batch | None]:
        """Run the whole trial. Yield each batch before applying it, and None after the last.

        `singly_from` is passed to `apply`. Raises EntryFault, MachineFault, MachineMissing or
        ReplayMismatch.
        """
        deque(self.restore(), maxlen=0)
        yield from self.apply(singly_from)
        yield None
        self.save_and_restore()

    def save_and_restore(self) -> None:
        """Check that custom machines can save their state and load it. Call this after `apply`.

        Attributes that do not survive are added to `warnings`.
        """
        if all(map(is_built_in, self._registry.machines.values())):
            return
        try:
            deque(self.compact(), maxlen=0)
            before = attribute_hashes(self.state)
            del self.state  # free the old state before restoring the new one
            deque(self.restore(), maxlen=0)
        except MachineFault as error:
            # The fault exists only in the copy, so it must not be offered for quarantine.
            error.fault = None
            raise
        self.warnings += lost_attributes(before, self.state)


def trial_on_copy(config: NodeConfig, registry: Registry) -> Trial:
    """Prepare a trial on a copy of `config.data_dir` in memory, without locking the directory."""
    assert config.data_dir is not None, "a trial needs a data directory"
    files = DirectoryFiles(config.data_dir, Keyring.load(config.storage.keyring))
    return Trial(open_copy(files, config.storage), config, registry)


def try_machines(config: NodeConfig, registry: Registry) -> None:
    """Run a trial on a copy, in this process.

    Raises MachineFault, MachineMissing or ReplayMismatch.
    """
    try:
        deque(trial_on_copy(config, registry).steps(), maxlen=0)
    except EntryFault as fault:
        error = fault.__cause__ or fault
        raise error from error.__cause__
