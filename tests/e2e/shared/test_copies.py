"""Copies of a `shared://` cluster, with mutexes and the process lifetime."""

import copy
import gc

import pytest

import folkmoot.sync

pytestmark = pytest.mark.slow


def holder(cluster, name):
    found = cluster.lock(name).describe().holder
    return found and found.session


def test_copies_share_the_session_of_their_mutexes(shared):
    with shared.open() as cluster:
        sessions = set()
        for _ in range(3):
            with copy.deepcopy(cluster).mutex("job"):
                sessions.add(holder(cluster, "job"))
            gc.collect()
        first, second = copy.deepcopy(cluster), copy.deepcopy(cluster)
        assert first.mutex("a").acquire()
        assert second.mutex("b").acquire()
        assert not second.mutex("a").acquire(blocking=False)
        second.lock("plain").acquire()
        assert sessions == {holder(cluster, "a")} == {holder(cluster, "b")}
        assert holder(cluster, "plain") in sessions
        first.close()
        assert (holder(cluster, "a"), {holder(cluster, "b")}) == (None, sessions)
        with pytest.raises(folkmoot.LockLost):
            first.mutex("a").release()
        second.mutex("b").release()
        second.close()
        original = cluster.mutex("job")
        assert copy.deepcopy(original) is original
    assert not shared.layout.has_server()


def test_a_copy_keeps_its_session_lifetime(shared):
    originals = shared.open(session_lifetime="heartbeat"), shared.open()
    with copy.deepcopy(originals[0]) as plain, copy.deepcopy(originals[1]) as lasting:
        plain.wait_ready(20)
        lasting.wait_ready(20)
        assert (plain.session_lifetime, lasting.session_lifetime) == ("heartbeat", "process")
