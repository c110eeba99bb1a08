"""CPython's own tests of `Lock`, `RLock` and `Condition`, run on `cluster.mutex()`."""

import itertools
import threading
from unittest import mock

import pytest

import folkmoot.sync
from folkmoot.transport import shelter

lock_tests = pytest.importorskip("test.lock_tests", reason="this Python has no `test` package")


class WithCluster:
    # Excluded: `repr` differs, and a mutex has no `_at_fork_reinit` or `_recursion_count`.
    test_repr = test_locked_repr = test_at_fork_reinit = test_recursion_count = None

    @classmethod
    def setUpClass(cls):
        cls.cluster = folkmoot.sync.open("memory://")
        cls.addClassCleanup(cls.close_cluster)
        cls.cluster.wait_ready()  # the tests fail if a thread starts during one of them
        cls.names = map(str, itertools.count())

    @classmethod
    def close_cluster(cls):
        """Do not wait for the raw threads that some of these tests end while they hold a mutex."""
        with mock.patch.object(shelter, "CLEANUP_TIMEOUT_S", 0.1):
            cls.cluster.close()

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
