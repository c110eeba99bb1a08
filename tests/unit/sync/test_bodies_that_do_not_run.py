"""A function that returns before its body has run is refused: the grant would be gone by then."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Generator
from contextlib import asynccontextmanager, closing, contextmanager
from functools import wraps
from typing import Any

import pytest

import folkmoot.sync
from folkmoot import UsageError


def generator(*_: object) -> Generator[None]:
    yield


async def async_generator() -> AsyncGenerator[None]:
    yield


async def coroutine() -> None:
    pass


def pending() -> Any:
    with closing(asyncio.new_event_loop()) as loop:
        return loop.create_future()


@wraps(coroutine)
def decorated() -> Any:
    return coroutine()


@pytest.mark.parametrize(
    "function",
    [
        contextmanager(generator),
        asynccontextmanager(async_generator),
        decorated,
        lambda: generator(1),
        lambda: closing(generator()),
        pending,
    ],
)
def test_exclusive_sees_through_decorators(function: Any) -> None:
    with folkmoot.sync.open("memory://") as cluster, pytest.raises(UsageError):
        cluster.exclusive("lock")(function)()


def test_a_future_that_is_done_is_a_result() -> None:
    future = pending()
    future.set_result(1)
    with folkmoot.sync.open("memory://") as cluster:
        assert cluster.exclusive("lock")(lambda: future)() is future


def test_a_generator_expression_is_a_result(cluster) -> None:
    assert [*cluster.exclusive("lock")(lambda: (2 * n for n in (1, 2)))()] == [2, 4]


def test_a_generator_does_not_use_up_a_job(cluster) -> None:
    jobs = cluster.queue("jobs", int)
    jobs.put(1)
    with pytest.raises(UsageError, match="generator"):
        jobs.run(lambda job: generator(job, 1))
    left = jobs.describe()
    assert left.ready + left.delayed == 1
