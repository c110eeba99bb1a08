"""Unpickled copies of a mutex act as one lock within a process."""

import gc
import pickle  # noqa: TID251 - what a process pool does

import pytest

import folkmoot.sync


@pytest.mark.slow
def test_one_copy_releases_or_reenters_what_another_acquired(tmp_path):
    with folkmoot.sync.open(f"shared://{tmp_path}") as cluster:
        plain, reentrant = pickle.dumps(cluster.mutex("m")), pickle.dumps(cluster.mutex("r", True))
        gc.collect()
        assert pickle.loads(plain).acquire()
        gc.collect()
        pickle.loads(plain).release()
        assert not cluster.mutex("m").locked()

        original = cluster.mutex("r", reentrant=True)
        with original:
            copy = pickle.loads(reentrant)
            assert copy.acquire(timeout=1)
            copy.release()
        assert not original.locked()
