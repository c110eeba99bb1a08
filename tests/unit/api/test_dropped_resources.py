"""A resource is left as soon as its last user is dropped, without the cycle collector.

Each use is written once for the async API. Without `async` and `await`, it is the blocking form.
"""

import re
import textwrap
from contextlib import suppress

import pytest

import folkmoot
import folkmoot.sync
from tests.support.dropped import open_resources, without_collector
from tests.support.polling import until, wait_until

URL = "shared://./unused"
LEASE = "lease = await cluster.lease(60)\n"
TAKEN = "await other.lock('r').acquire()\n"
JOB = "await cluster.queue('r').put(1)\n"
USES = {
    "map view": "async with cluster.map('r').cached() as view: len(view)",
    "set view": "async with cluster.set('r').cached(): pass",
    "value view": "async with cluster.value('r').cached() as view: await view.wait_for()",
    "registry view": "async with cluster.registry('r').cached(): pass",
    "unused view": "cluster.map('r').cached()",
    "oversized view": "await cluster.map('r').set('k', 1)\n"
    "with fails: \n async with cluster.map('r').cached(max_bytes=1): pass",
    "map watch": "async with cluster.map('r').watch(initial=True) as changes:\n"
    " async for _ in changes: break",
    "lock watch": "async with cluster.lock('r').watch(): pass",
    "election watch": "async with cluster.election('r').watch(): pass",
    "group watch": "async with cluster.group('r').watch(): pass",
    "callback": "async with cluster.map('r').on_change(lambda change: None): pass",
    "subscription": "async with cluster.topic('r').subscribe(): pass",
    "message callback": "async with cluster.topic('r').on_message(lambda message: None): pass",
    "lock": "async with cluster.lock('r'): pass",
    "several locks": "async with cluster.locks('r', 's'): pass",
    "released grant": "await (await cluster.lock('r').acquire()).release()",
    "permit": "async with cluster.semaphore('r', permits=2): pass",
    "read lock": "async with cluster.read_write_lock('r').read(): pass",
    "leadership": "async with cluster.election('r').lead(): pass",
    "campaign": "async with cluster.election('r').campaign(): pass",
    "membership": "async with cluster.group('r').join(1): pass",
    "registration": "async with cluster.registry('r').register('web', 'a'): pass",
    "job": JOB + "async with cluster.queue('r').take(): pass",
    "failed job": JOB + "with suppress(KeyError):\n async with cluster.queue('r').take(): {}[0]",
    "worker": JOB + "async with cluster.queue('r').worker(work) as worker:\n"
    " await worker.wait(timeout=0.05)",
    "schedule worker": "async with cluster.schedule('r', every=60).worker(work) as worker:\n"
    " await worker.wait(timeout=0.05)",
    "rate limit": "await cluster.rate_limiter('r', rate=1).acquire()",
    "barrier": "await cluster.barrier('r', parties=1).wait()",
    "modify": "await cluster.map('r').modify('k', lambda old: 1)",
    "transaction": "async with cluster.transaction() as tx: tx.do(cluster.map('r').set, 'k', 1)",
    "wait_any": "await (await cluster.wait_any(cluster.lock('r'), cluster.lock('s')))[1].release()",
    "revoked lease": LEASE + "await cluster.lock('r').acquire(lease=lease)\nawait lease.revoke()",
    "lease block": LEASE + "async with lease: await cluster.lock('r').acquire(lease=lease)",
    "lease ended by another": LEASE + "await cluster.lock('r').acquire(lease=lease)\n"
    "await other.revoke_lease(lease.number)",
    "released for a lease": LEASE + "async with cluster.lock('r').hold(lease=lease): pass",
    "key of a lease": LEASE + "async with lease: await cluster.map('r').set('k', 1, lease=lease)",
    "job of a lease": LEASE + JOB + "async with cluster.queue('r').take(lease=lease): pass",
    "busy lock": TAKEN + "with fails: await cluster.lock('r').acquire_nowait()",
    "lock timeout": TAKEN + "with fails: await cluster.lock('r').acquire(timeout=0.01)",
    "lease timeout": TAKEN
    + LEASE
    + "with fails: await cluster.lock('r').acquire(timeout=0, lease=lease)",
    "broken lock": "with fails:\n async with cluster.lock('r'): await other.lock('r').break_lock()",
    "long timeout": "await cluster.map('r').set('k', 1, timeout=3600)",
    "empty queue": "with fails: await cluster.queue('r').get(timeout=0.01)",
    "key timeout": "with fails: await cluster.map('r').wait_for('k', timeout=0.01)",
    "view timeout": "async with cluster.map('r').cached() as view:\n"
    " with fails: await view.wait_for(2**40, timeout=0.01)",
    "refused command": TAKEN + "with fails: await cluster.map('r').set('k', 1)",
    "refused query": TAKEN + "with fails: await cluster.map('r').get('k')",
    "rate exceeded": "for _ in 1, 2:\n"
    " with fails: await cluster.rate_limiter('r', rate=0.1).acquire(timeout=0)",
}


@pytest.fixture(autouse=True)
def _no_collector(_folkmoot_redirect):
    with without_collector():
        yield


def compiled(use, *, blocking):
    source = "async def work(_): pass\nasync def use(cluster, other):\n"
    source += textwrap.indent(USES[use], " ")
    names = {"suppress": suppress, "fails": suppress(folkmoot.FolkmootError)}
    exec(re.sub("async |await ", "", source) if blocking else source, names)
    return names["use"]


@pytest.mark.heavy
@pytest.mark.real_time
@pytest.mark.parametrize("use", USES)
async def test_async(use):
    async with folkmoot.open(URL) as cluster, folkmoot.open(URL) as other:

        async def is_left():
            await cluster.exists("r")  # gives the client a turn
            return not open_resources(cluster)

        await compiled(use, blocking=False)(cluster, other)
        await until(is_left, 5)


@pytest.mark.heavy
@pytest.mark.parametrize("use", USES)
def test_blocking(use):
    with folkmoot.sync.open(URL) as cluster, folkmoot.sync.open(URL) as other:

        def is_left():
            cluster.exists("r")
            return not open_resources(cluster.session().cluster)

        compiled(use, blocking=True)(cluster, other)
        wait_until(is_left, 5)
