"""The real log store on an in-memory disk, for use in place of a `SnapshotTwin`."""

from folkmoot.core.protocol.batch import Batch
from folkmoot.core.protocol.snapshot_data import Frozen, RecordKey, SnapshotSource
from tests.support.storage.faulty_files import FaultyFiles
from tests.support.storage.harness import Log


class CompactedLog:
    """A log whose snapshot files are written by the real compaction."""

    def __init__(self) -> None:
        self._files = FaultyFiles()
        self._log = Log(self._files)
        self._log.commit(term=1)

    @property
    def index(self) -> int:
        """The last log index that the snapshot covers."""
        return self._log.store.compaction.index

    @property
    def kept(self) -> dict[RecordKey, bytes]:
        """The records in the snapshot files."""
        records = self._log.store.snapshot.read_back().records()
        return {(kind, number): data for kind, number, data in records}

    def batch(self, batch: Batch) -> None:
        """Append the next batch, and end the segment so that a compaction can stop there."""
        self._log.commit([batch])
        self._log.store.roll()

    def take(self, frozen: Frozen) -> None:
        """Compact the log up to `frozen.index`."""
        store = self._log.store
        compaction = store.compact([frozen])
        for _ in compaction.steps():
            pass
        assert not compaction.already_dead, "an item was superseded twice"
        store.install(compaction)
        store.sweep()

    def reopen(self) -> SnapshotSource:
        """Open the files again, as after the process was killed. Return their snapshot."""
        self._files.kill()
        self._log = Log(self._files)
        snapshot = self._log.store.snapshot
        source = snapshot.read_back()
        for _ in (*source.records(), *source.items()):
            pass
        snapshot.loaded(source)
        return snapshot.read_back()
