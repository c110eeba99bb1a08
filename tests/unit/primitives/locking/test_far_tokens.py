"""A deletion waits for a built-in resource's fencing tokens, however far ahead they are."""

import pytest

import folkmoot
from folkmoot.primitives.base.grant_machine import HeldMachine
from tests.support.core.scratch import named
from tests.support.state.leases import new_log


async def test_tokens_that_are_far_ahead_keep_rising_after_a_deletion(monkeypatch):
    monkeypatch.setattr("folkmoot.core.state.resources.directory.AHEAD_MAX", 10)
    async with folkmoot.open("memory://") as cluster:
        lock = cluster.read_write_lock("doc")
        writer = await lock.acquire_write()
        for request in range(1000, 1050):
            await lock._resource.command("acquire", request, None)
        await writer.release()
        last = max(one.token for one in (await lock.describe()).holders)
        assert await cluster.delete("doc")
        assert (await cluster.read_write_lock("doc").acquire_write()).token > last


async def test_a_counter_that_is_kept_forever_is_deleted():
    async with folkmoot.open("memory://") as cluster:
        await cluster.counter("stock", bounds=(0, 9)).add()
        assert await cluster.delete("stock", timeout=5)


@pytest.mark.parametrize("level", [8, 9])
@pytest.mark.parametrize("draws_first", [False, True])
def test_a_broken_lock_is_kept_until_the_log_has_passed_its_tokens(level, draws_first, monkeypatch):
    log, lock = new_log(level), named("doc", "read_write_lock")
    client = log.client(timeout_ms=600_000)
    resource_id, writer, _ = client.do(lock, "acquire", 1, None, True)
    for request in range(2, 52):
        client.do(lock, "acquire", request, None)
    client.do(lock, "release", writer)
    last = max(one[0] for one in log.query(lock, "describe")["holders"])

    def fail(machine, context, *_, **__):
        if draws_first:  # a replay skips the call, so this token must not count
            machine._grants.tokens.draw(context.index)
        raise KeyError("a bug")

    with monkeypatch.context() as patch:
        patch.setattr(HeldMachine, "claim", fail)
        assert client.do(lock, "acquire", 99, None)[0] == folkmoot.ResourceBroken.code
    broken_at = log.mux.index
    assert broken_at + 1 < last
    log.restart()
    while client.do(0, "delete", resource_id):
        pass
    assert log.mux.index == (last if level == 9 else broken_at + 1)
