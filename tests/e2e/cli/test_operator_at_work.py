"""The command line beside clients that are in the middle of their work."""

import sys
from typing import Any

import anyio
import pytest

import folkmoot
import folkmoot.sync
from folkmoot.cli.common.members import ask
from folkmoot.core.errors import ConnectionLost
from folkmoot.testing.servers import three_servers


async def operate(url: str, *words: str) -> bytes:
    return (
        await anyio.run_process([sys.executable, "-m", "folkmoot", "--url", url, *words])
    ).stdout


def test_inspect_names_who_works_on_an_item() -> None:
    async def main(url: str) -> None:
        async with folkmoot.open(url, name="the-worker") as cluster:
            await cluster.queue("jobs").put(1)
            async with cluster.queue("jobs").take():
                assert b"the-worker" in await operate(url, "inspect", "jobs")

    with three_servers() as servers:
        anyio.run(main, servers.url)


@pytest.mark.rotating
def test_a_message_of_a_cursor_that_was_lost_and_claimed_anew_is_fenced() -> None:
    async def main(url: str) -> None:
        async with folkmoot.open(url) as cluster, cluster.states() as states:
            topic, results = cluster.topic("t"), cluster.map("m")
            await topic.publish(1)
            async with topic.cursor("c", since=0, auto_ack=False) as messages:
                old: Any = await anext(messages)
                session = (await topic.describe()).cursors[0].session
                await operate(url, "session", "end", str(session))
                async for change in states:
                    if change.state.name == "EXPIRED":
                        break
                new: Any = await anext(messages)
                await results.set("k", 1, fence=new)
                with pytest.raises(folkmoot.Fenced):
                    await results.set("k", 0, fence=old)

    with three_servers() as servers:
        anyio.run(main, servers.url)


def test_a_member_whose_name_cannot_be_encoded_is_only_unreachable() -> None:
    with pytest.raises(ConnectionLost, match="not a valid host name"):
        anyio.run(lambda: ask("é" * 70 + ":7400", "status", timeout_s=5))


def test_a_message_is_a_fence_in_threads_too() -> None:
    with folkmoot.sync.open("memory://") as cluster:
        cluster.topic("t").publish(1)
        with cluster.topic("t").cursor("c", since=0) as messages:
            message: Any = next(messages)
            assert message.fence == messages.fence
            cluster.map("m").set("k", 1, fence=message)


def test_a_session_can_be_ended_at_the_session_limit(monkeypatch):
    async def main(url):
        async with folkmoot.open(url) as cluster, cluster.states() as states:
            await cluster.counter("n").add(1)
            await operate(url, "session", "end", str(cluster.client.session_id))
            with anyio.fail_after(20):
                while (await anext(states)).state is not folkmoot.ConnectionState.EXPIRED:
                    pass
            assert cluster.client.sessions_lost == 1

    monkeypatch.setenv("FOLKMOOT_LIMITS_SESSIONS_MAX", "1")
    with three_servers() as servers:
        anyio.run(main, servers.url)
