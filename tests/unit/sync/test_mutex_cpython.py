"""CPython's own tests of `Lock`, `RLock` and `Condition`, run on `cluster.mutex()`."""

import _thread
import itertools
import queue
import threading

import pytest

import folkmoot.sync
from tests.support.polling import wait_until

lock_tests = pytest.importorskip("test.lock_tests", reason="this Python has no `test` package")


class WithCluster:
    # Excluded: `repr` differs, and a mutex has no `_at_fork_reinit` or `_recursion_count`.
    test_repr = test_locked_repr = test_at_fork_reinit = test_recursion_count = None

    @classmethod
    def setUpClass(cls):
        cls.cluster = folkmoot.sync.open("memory://")
        cls.addClassCleanup(cls.cluster.close)
        cls.cluster.wait_ready()  # the tests fail if a thread starts during one of them
        cls.names = map(str, itertools.count())

    def tearDown(self):
        """Skip CPython's report of `Thread` objects. It cannot fail, and may take many seconds."""

    def mutex(self, *, reentrant):
        return self.cluster.mutex(next(self.names), reentrant)


class TestLock(WithCluster, lock_tests.LockTests):
    def locktype(self):
        return self.mutex(reentrant=False)


class TestRLock(WithCluster, lock_tests.RLockTests):
    def locktype(self):
        return self.mutex(reentrant=True)


class TestCondition(WithCluster, lock_tests.ConditionTests):
    def condtype(self, lock=None):
        return threading.Condition(lock or self.mutex(reentrant=True))


def test_a_foreign_thread_is_listed_only_while_it_runs():
    """CPython's `test_thread_leak` no longer asserts this in recent versions."""
    seen = queue.Queue()

    def use_mutex():
        # An earlier thread with this identifier may have left an entry, for example by logging.
        threading._active.pop(threading.get_ident(), None)
        with cluster.mutex("m"):
            thread = threading._active.get(threading.get_ident())
        seen.put(thread)

    with folkmoot.sync.open("memory://") as cluster:
        _thread.start_new_thread(use_mutex, ())
        thread = seen.get(timeout=10)
        assert thread is not None, "an exit would not wait for a holder that is not listed"
        wait_until(lambda: thread not in threading.enumerate(), 5)
