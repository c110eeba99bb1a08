"""An error for an argument that is out of range names what the caller wrote, in its unit."""

import ast
import inspect
import re

import pytest

import folkmoot
from tests.support.asyncio_only import anyio_backend  # noqa: F401

NAMES = {"BIG": 2**63 - 1, "HUGE": 2**70, "LONG": "x" * 5000}

CASES = {
    "c.lock('r', lock_delay=86401)": "lock_delay=86401: expected 0 to 86,400 seconds",
    "await c.lock('r').configure(lock_delay=86401)": "lock_delay=86401: ",
    "c.topic('r', age=86400 * 4000)": "age=345600000: expected 0.001 to 315,360,000 s",
    "await c.topic('r').configure(age=0)": "age=0: ",
    "c.topic('r', age=-2)": "age=-2: expected 0.001 to 315,360,000 seconds",
    "await c.lease(-2)": "ttl=-2: a lease lasts from 0.1 to",
    "c.counter('r', bounds=(0, HUGE))": "bounds=(0, ",
    "c.rate_limiter('r', rate=1e-8, per=3600)": "rate=1e-08, per=3600: ",
    "await c.lock('r').break_lock(token=HUGE)": "token=",
    "await c.queue('r').discard(HUGE)": "item=",
    "async with c.topic('r').cursor('c', since=HUGE): pass": "since=",
    "async with c.topic('r').cursor('c', since=-1): pass": "topic 'r': since is -1",
    "async with c.topic('r').cursor(LONG): pass": "topic 'r': the cursor's name has 5000 bytes",
    "await c.list('r').extend([1] * 1001)": "list 'r': values has 1001 elements",
    "await c.election('r').acquire(priority=2**40)": "election 'r': priority is ",
    "await c.map('r').touch('k', 5, if_version=BIG)": "map 'r': if_version is ",
    "await c.value('r').delete(if_value=1, if_version=BIG)": "value 'r': if_version is ",
    "await c.tree('r').delete('/a', if_version=BIG)": "tree 'r': if_version is ",
    "await c.tree('r').create('/' + LONG, 1)": "tree 'r': path has 5001 bytes",
    "await c.latch('r').reset(BIG)": "latch 'r': count is ",
    "await c.latch('r', count=BIG).count_down()": "latch 'r': count is ",
    "await c.latch('r', count=BIG).wait(timeout=5)": "latch 'r': count is ",
    "await c.rate_limiter('r', rate=1).acquire(BIG)": "rate limiter 'r': count is ",
    "await c.rate_limiter('r', rate=1).acquire_nowait(BIG)": "rate limiter 'r': count is ",
    "async with c.lock('r').hold(label=LONG): pass": "lock 'r': label has 5000 bytes",
    "async with c.read_write_lock('r').read(label=LONG): pass": "read write lock 'r': label has",
    "async with c.semaphore('r', permits=1).hold(BIG): pass": "semaphore 'r': permits is ",
    "async with c.registry('r').register(LONG, 'a'): pass": "registry 'r': service",
    "c.tree('r').watch('/' + LONG[:127])": "a path of 128 characters: 127 can be watched",
    "c.multi_map('r').watch(key=LONG[:128])": "a key of 128 characters",
    "c.registry('r').watch(LONG[:128])": "a service of 128 characters",
}


@pytest.mark.heavy
@pytest.mark.parametrize("program", CASES)
async def test_an_error_names_the_callers_argument(program):
    code = compile(program, "call", "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT)

    async def run(cluster):
        if inspect.iscoroutine(result := eval(code, NAMES | {"c": cluster})):
            await result

    async with folkmoot.open("memory://") as cluster:
        with pytest.raises(folkmoot.FolkmootError) as caught:
            await run(cluster)
    assert str(caught.value).startswith(CASES[program])


async def test_the_longest_window_that_an_error_names_is_accepted():
    async with folkmoot.open("memory://") as cluster:
        with pytest.raises(folkmoot.UsageError) as caught:
            cluster.rate_limiter("r", rate=1, window=1e12)
        longest = int(re.search(r"to ([\d,]+) seconds", str(caught.value))[1].replace(",", ""))
        assert await cluster.rate_limiter("r", rate=1, window=longest).acquire_nowait()
