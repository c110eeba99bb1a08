"""Runs with encryption at rest are among the seeds. This shows that their checks can fail."""

from __future__ import annotations

from unittest import mock

import attrs
import pytest

from folkmoot.server.storage import keyring
from folkmoot.server.storage.cipher import AesCipher
from folkmoot.server.storage.log.segmented_log import SegmentedLog
from folkmoot.server.storage.snapshots.snapshot_store import SnapshotStore
from tests.search.sim.options import Options
from tests.search.sim.simulation import Failure, simulate

CRASHES = Options(encrypts=True, crash_rate=2.0, power_cut=1.0, sync_s=0.02)
ROTATIONS = Options(encrypts=True, crash_rate=1.0, compacts=True, duration_s=5.0)


def some_seeds(options: Options) -> None:
    """The first shows a planted bug today; the others are for when the product has changed."""
    for seed in range(12):
        simulate(attrs.evolve(options, seed=seed))


def test_appending_with_the_key_of_an_earlier_life_is_caught() -> None:
    def careless(stamp: bytes, key: bytes, *, is_new: bool) -> AesCipher:
        return AesCipher(stamp, key, is_new=True)

    simulate(CRASHES)
    with (
        mock.patch.object(keyring, "AesCipher", careless),
        mock.patch.object(SegmentedLog, "renew", return_value=None),
        pytest.raises(Failure, match="used twice"),
    ):
        some_seeds(CRASHES)


def test_a_rotation_that_leaves_files_behind_is_caught() -> None:
    assert simulate(ROTATIONS) == simulate(ROTATIONS)
    with (
        mock.patch.object(SnapshotStore, "stale", return_value=set()),
        mock.patch.object(SegmentedLog, "stale_index", return_value=0),
        pytest.raises(Failure, match="writes with key"),
    ):
        some_seeds(ROTATIONS)
