"""Tries state machine code on a copy of a member's data, before that code serves.

`folkmoot log check` runs a trial, and so does a process before it replaces the server of a shared
directory.
"""

from __future__ import annotations

from collections import deque

from folkmoot.core.config import NodeConfig
from folkmoot.core.server.replay import EntryFault, Replay
from folkmoot.core.state.machine import Registry, is_built_in
from folkmoot.core.state.machine_faults import MachineFault
from folkmoot.core.state.machine_faults.votes import Reports
from folkmoot.core.storage.files import DirectoryFiles
from folkmoot.core.storage.keyring import Keyring
from folkmoot.core.storage.live_copy import open_copy


class Trial(Replay):
    """A replay that raises for every failure that is not on record, wherever it is in the log."""

    def _expect(self, reports: Reports) -> None:
        store = self._store
        earlier = [*store.applied.faults, *reports.reported(store.identity.node_id)]
        # One more, for the entry with which `compact` examines a machine that cannot be saved.
        self.state.expect(store.last_index + 1, earlier)

    def save_and_restore(self) -> None:
        """Check that custom machines can save their state and load it. Call this after `apply`."""
        if all(map(is_built_in, self._registry.machines.values())):
            return
        try:
            deque(self.compact(), maxlen=0)
            del self.state  # or both states would be in memory
            deque(self.restore(), maxlen=0)
        except MachineFault as error:
            error.fault = None  # it refers to the copy, so it cannot be quarantined
            raise


def try_machines(config: NodeConfig, registry: Registry) -> None:
    """Run a trial on a directory that may be in use. Raises MachineFault or MachineMissing."""
    assert config.data_dir is not None, "a trial needs a data directory"
    files = DirectoryFiles(config.data_dir, Keyring.load(config.storage.keyring))
    trial = Trial(open_copy(files, config.storage), config, registry)
    deque(trial.restore(), maxlen=0)
    try:
        deque(trial.apply(), maxlen=0)
    except EntryFault as fault:
        error = fault.__cause__ or fault
        raise error from error.__cause__
    trial.save_and_restore()
