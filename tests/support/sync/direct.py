"""Makes a blocking call take the direct path, and checks that it did."""

from __future__ import annotations

import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import pytest

import folkmoot.sync
from folkmoot.sync.runtime import thread

WITHIN_S = 20
ATTEMPTS = 50
MARKS = [
    pytest.mark.slow,
    pytest.mark.skipif(sys.platform != "linux", reason="the direct path needs epoll"),
]
LINKS = ["shared", pytest.param("token", marks=pytest.mark.rotating)]
"""Arguments of `serving()`: a plain connection, and one with TLS."""


@contextmanager
def connected(rival: Any, monkeypatch: pytest.MonkeyPatch, **options: Any) -> Iterator[Any]:
    monkeypatch.delitem(sys.modules, "opentelemetry.sdk", raising=False)
    with folkmoot.sync.open(rival.url, **rival.options, **options) as cluster:
        cluster.wait_ready()
        yield cluster


def lent(cluster: folkmoot.sync.Cluster) -> Any:
    """Return the loan, once the event loop has offered one."""
    loan_policy, ends_at = cluster.session().loan_policy, time.monotonic() + WITHIN_S
    assert loan_policy is not None
    while (loan := loan_policy.loan) is None:
        assert time.monotonic() < ends_at, "the session was never lent"
        loan_policy._pause = loan_policy._pause_left = 0
        loan_policy.want()
        thread.wake_loop()
        time.sleep(0.002)
    return loan


def directly(cluster: folkmoot.sync.Cluster, function: Callable[[], Any]) -> Any:
    """Return the result of a call that completed without the loop, whose timers can intervene."""
    for _ in range(ATTEMPTS):
        loan = lent(cluster)
        progress, result = loan.progress, function()
        if loan.progress is not progress and loan.pending is None and not loan.was_adopted:
            return result
    raise AssertionError("the call never took the direct path")


def within_one_loan(cluster: folkmoot.sync.Cluster, function: Callable[[int], Any]) -> Any:
    """Return the result of an attempt during which the event loop never woke."""
    for attempt in range(ATTEMPTS):
        loan = lent(cluster)
        result = function(attempt)
        if cluster.session().loan_policy.loan is loan:
            return result
    raise AssertionError("the event loop woke in every attempt")
