"""Name resolution and address racing, in virtual time."""

import math
import socket

import anyio
import pytest
import trio
import trio.testing

from folkmoot.transport import resolver
from folkmoot.transport.dialer import BURST_S, RETIRED_S, Dialer
from folkmoot.transport.resolver import LOOKUPS_MAX, REFRESH_S, Resolver
from tests.support.network.loopback import mock_getaddrinfo


class Rig:
    """One name. Each letter stands for an IP address."""

    def __init__(self, tasks):
        self.answer, self.silent, self.refusing = "a", "", ""
        self.lookup_s, self.lookups, self.closed = 0, 0, []
        self.resolver = Resolver(tasks.start_soon, self.look_up)
        self.dialer = Dialer(self.resolver)

    async def look_up(self, host):
        self.lookups += 1
        answer = self.answer
        await anyio.sleep(self.lookup_s)
        if not answer:
            raise socket.gaierror(socket.EAI_AGAIN, "no answer")
        return list(answer)

    async def connect(self, ip, port):
        await anyio.sleep(math.inf if ip in self.silent else 0)
        if ip in self.refusing:
            raise ConnectionRefusedError(ip)
        return ip

    async def close(self, ip):
        await anyio.lowlevel.checkpoint()
        self.closed.append(ip)

    async def dial(self, within=2, **options):
        """Return the winner and the seconds taken, or None after a timeout."""
        start = anyio.current_time()
        with anyio.move_on_after(within):
            ip = await self.dialer.dial("name.test", 1, self.connect, self.close, **options)
            return ip, round(anyio.current_time() - start, 2)


def virtual(function):
    async def main():
        async with anyio.create_task_group() as tasks:
            await function(Rig(tasks))
            tasks.cancel_scope.cancel()

    return lambda: trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))


@virtual
async def test_late_answer_serves_the_next_attempt(rig):
    rig.lookup_s = 3
    assert await rig.dial() is None
    assert await rig.dial() == ("a", 1)
    assert await rig.dial() == ("a", 0.05)


@virtual
async def test_cache_outlasts_an_outage(rig):
    await rig.dial()
    rig.answer = ""
    await anyio.sleep(86_400)
    assert await rig.dial() == ("a", 0)


@virtual
async def test_lookup_error_is_raised_and_not_cached(rig):
    rig.answer = ""
    with pytest.raises(socket.gaierror):
        await rig.dial()
    rig.answer = "a"
    assert await rig.dial() == ("a", 0)


@virtual
async def test_stalled_lookups_are_bounded(rig):
    rig.lookup_s = math.inf
    assert await rig.dial(60) is None
    assert rig.lookups == LOOKUPS_MAX


@virtual
async def test_stalled_lookup_is_repeated_and_its_stale_answer_ignored(rig):
    rig.lookup_s = 5
    await rig.dial(0.1)
    rig.answer, rig.lookup_s = "b", 0
    assert await rig.dial() == ("b", 0.5)
    await anyio.sleep(10)
    rig.answer = ""
    assert await rig.dial() == ("b", 0)


@virtual
async def test_race_skips_dead_addresses_and_remembers_the_winner(rig):
    rig.answer, rig.silent, rig.refusing = "abcd", "ac", "b"
    assert await rig.dial() == ("d", 0.5)
    assert await rig.dial() == ("d", 0)
    await anyio.sleep(BURST_S)
    assert await rig.dial() == ("d", 0)


@virtual
async def test_race_continues_where_a_cancelled_one_stopped(rig):
    rig.answer, rig.silent = "abc", "ab"
    assert await rig.dial(0.4) is None
    assert await rig.dial(0.4) == ("c", 0)


@virtual
async def test_addresses_take_turns_if_connections_are_of_no_use(rig):
    rig.answer = "abc"
    assert [(await rig.dial())[0] for _ in range(4)] == list("abca")
    await anyio.sleep(BURST_S)
    assert await rig.dial(is_connected=True) == ("b", 0)


@virtual
async def test_new_address_beats_a_former_one_that_still_accepts(rig):
    await rig.dial()
    rig.answer = "b"
    assert await rig.dial() == ("b", 0)


@virtual
async def test_new_address_joins_a_running_race(rig):
    await rig.dial()
    rig.answer, rig.silent, rig.lookup_s = "b", "a", 1
    assert await rig.dial() == ("b", 1)


@virtual
async def test_last_good_address_is_a_temporary_fallback_for_a_stale_answer(rig):
    await rig.dial()
    rig.answer = rig.refusing = "b"
    assert await rig.dial() == ("a", 0)
    await anyio.sleep(RETIRED_S)
    with pytest.raises(ConnectionRefusedError, match="b"):
        await rig.dial()


@virtual
async def test_cache_is_refreshed_in_the_background(rig):
    rig.resolver.prefetch(["name.test", "127.0.0.1"])
    await rig.dial()
    rig.answer = "b"
    with anyio.move_on_after(REFRESH_S + 1):
        await rig.resolver.run()
    assert rig.lookups == 2
    rig.answer = ""
    assert await rig.dial() == ("b", 0)


@virtual
async def test_unused_connections_are_closed(rig):
    async def connect(ip, port):
        with anyio.CancelScope(shield=True):
            await anyio.sleep(1)
        return ip

    rig.answer, rig.connect = "ab", connect
    assert ((await rig.dial())[0], rig.closed) == ("a", ["b"])
    rig.closed.clear()
    assert (await rig.dial(0.5), rig.closed) == (None, ["a", "b"])


def test_address_families_alternate(monkeypatch):
    found = ["127.0.0.1", "127.0.0.2", "127.0.0.1", "::1"]
    monkeypatch.setattr(socket, "getaddrinfo", mock_getaddrinfo(lambda _: found))
    assert anyio.run(resolver.system_lookup, "name.test") == ["127.0.0.1", "::1", "127.0.0.2"]
