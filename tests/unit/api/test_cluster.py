"""The Cluster that `folkmoot.open` gives: what is made in it, and the way in and out."""

from __future__ import annotations

import asyncio
import errno
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import anyio
import pytest
import trio

import folkmoot
from folkmoot.api.cluster import Cluster
from folkmoot.core.state.machine import Context, Machine, QueryContext, command, query
from folkmoot.core.types import ConnectionState
from folkmoot.server.storage.disk.files import DirectoryFiles
from tests.support.core.clients import in_virtual_time, world
from tests.support.core.lone_node import over_tcp
from tests.support.core.sample_machines import Shop
from tests.support.wire import three_nodes


class Greeter(Machine):
    """A user's own machine."""

    type_name = "example.greeter"

    def __init__(self, config: Mapping[str, Any]) -> None:
        super().__init__(config)
        self.names: list[str] = []

    @command
    def greet(self, context: Context, name: str) -> int:
        self.names.append(name)
        return len(self.names)

    @query
    def everybody(self, context: QueryContext) -> list[str]:
        return self.names

    def snapshot(self) -> list[str]:
        return self.names

    def restore(self, data: list[str]) -> None:
        self.names = list(data)


# what is made


def test_primitives_are_made_without_a_running_cluster() -> None:
    cluster = folkmoot.open()
    made: list[Any] = [
        cluster.map("m"),
        cluster.lock("l", lock_delay=1),
        cluster.election("e"),
        cluster.counter("c", bounds=(0, 9)),
        cluster.topic("t", count=5),
        cluster.resource(Greeter, "g"),
    ]
    assert [one.name for one in made] == ["m", "l", "e", "c", "t", "g"]


def test_wrong_options_are_refused_at_once() -> None:
    cluster = folkmoot.open()
    with pytest.raises(folkmoot.ConfigError):
        cluster.counter("c", bounds=(9, 0))
    with pytest.raises(folkmoot.ConfigError):
        cluster.topic("t", count=0)
    with pytest.raises(folkmoot.UsageError):
        cluster.map("")
    with pytest.raises(folkmoot.TooLarge):
        cluster.lock("n" * 1000)


def test_every_public_name_is_there() -> None:
    assert sorted(folkmoot.__all__) == sorted(set(folkmoot.__all__))
    for name in folkmoot.__all__:
        assert getattr(folkmoot, name) is not None
    with pytest.raises(AttributeError, match="no attribute 'nonsense'"):
        _ = folkmoot.nonsense


# in and out


async def test_an_embedded_cluster_works() -> None:
    async with folkmoot.open(name="me") as cluster:
        await cluster.wait_ready(timeout=10)
        assert cluster.state.value == "connected"
        async with cluster.lock("nightly").hold(timeout=5) as held:
            assert held.token > 0
        await cluster.map("users").set("ada", {"born": 1815})
        assert await cluster.map("users").get("ada") == {"born": 1815}
        assert (await cluster.status(timeout=5))["role"] == "leader"
    assert cluster.state is ConnectionState.CLOSED


async def test_the_directory_lists_and_deletes() -> None:
    async with folkmoot.open() as cluster:
        counters = [cluster.counter(name) for name in ("b", "aa", "ab")]
        for counter in counters:
            await counter.add(1)
        found = await cluster.resources(prefix="a")
        assert [(one.name, one.type_name, one.sessions) for one in found] == [
            ("aa", "counter", 1),
            ("ab", "counter", 1),
        ]
        assert await cluster.delete("aa") is True
        assert await cluster.delete("aa") is False
        assert [one.name for one in await cluster.resources()] == ["ab", "b"]


async def test_the_directory_is_read_in_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("folkmoot.api.cluster_resources._PAGE", 2)
    async with folkmoot.open("memory://") as cluster:
        for name in "edcba":
            await cluster.counter(name).add(1)
        assert [one.name for one in await cluster.resources()] == list("abcde")


@in_virtual_time
async def test_a_timeout_is_that_of_the_whole_call() -> None:
    """Each page of a listing, and each step of a deletion, had one of its own."""
    async with world() as (client, _, network):
        cluster = Cluster(["somewhere:1"], None)
        cluster._client = client
        counters = [cluster.counter(name) for name in "abcd"]
        for counter in counters:
            await counter.add(1)
        network.delay("server", "client", 0.4)
        begun = anyio.current_time()
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr("folkmoot.api.cluster_resources._PAGE", 1)
            with pytest.raises(folkmoot.OperationTimeout):
                await cluster.resources(timeout=1)
        assert anyio.current_time() - begun == pytest.approx(1)
        with pytest.raises(folkmoot.OutcomeUnknown):
            await cluster.delete("a", timeout=0.6)
        assert anyio.current_time() - begun == pytest.approx(1.6)


async def test_a_machine_of_ones_own_takes_the_same_road() -> None:
    async with folkmoot.open(machines=[Greeter]) as cluster:
        greeter = cluster.resource(Greeter, "hall")
        assert await greeter.command("greet", "ada") == 1
        assert (await greeter.query("everybody"))[0] == ["ada"]


async def test_a_corrected_configuration_is_taken_after_a_refused_one() -> None:
    async with folkmoot.open(machines=[Shop]) as cluster:
        wrong = cluster.resource(Shop, "corner", {"stock": 0})
        with pytest.raises(folkmoot.CommandError, match="stock"):
            await wrong.command(Shop.reserve, 1)
        corrected = cluster.resource(Shop, "corner", {"stock": 5})
        with pytest.raises(folkmoot.CommandError, match="5 left"):
            await corrected.command(Shop.reserve, 9)
        assert await corrected.command(Shop.reserve, 1) == 4
        # It exists now: another configuration is passed over, which is said.
        with pytest.warns(UserWarning, match="'corner'.*is ignored") as warned:
            again = cluster.resource(Shop, "corner", {"stock": 600})
        assert warned[0].filename == __file__
        assert await again.command(Shop.reserve, 1) == 3


async def test_a_machines_own_refusal_arrives_with_its_code_and_data() -> None:
    async with folkmoot.open(machines=[Shop]) as cluster:
        shop = cluster.resource(Shop, "corner", {"stock": 2})
        with pytest.raises(folkmoot.CommandError, match="2 left") as refused:
            await shop.command(Shop.reserve, 3)
    assert (refused.value.code, refused.value.data) == ("out_of_stock", 2)


async def test_a_method_of_another_machine_or_kind_is_refused_before_it_is_sent() -> None:
    async with folkmoot.open(machines=[Shop, Greeter]) as cluster:
        greeter = cluster.resource(Greeter, "hall")
        with pytest.raises(folkmoot.UsageError, match="Shop"):
            await greeter.command(Shop.reserve, 1)
        with pytest.raises(folkmoot.UsageError, match="everybody"):
            await greeter.command(Greeter.everybody)


async def test_an_exception_of_the_body_comes_out_as_it_is() -> None:
    async def fail() -> None:
        async with folkmoot.open() as cluster:
            await cluster.counter("n").add(1)
            raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        await fail()


async def test_cancelling_the_body_leaves_in_order() -> None:
    with anyio.CancelScope() as scope:
        async with folkmoot.open() as cluster:
            await cluster.counter("n").add(1)
            scope.cancel()
            await anyio.lowlevel.checkpoint()
    assert scope.cancelled_caught
    assert cluster.state is ConnectionState.CLOSED


async def test_a_closed_cluster_says_so_and_is_not_entered_again() -> None:
    async with folkmoot.open() as cluster:
        counter = cluster.counter("n")
    with pytest.raises(folkmoot.ClosedError):
        await counter.add(1)
    with pytest.raises(folkmoot.UsageError):
        async with cluster:
            raise AssertionError("not reached")


@pytest.mark.real_time
async def test_a_directory_is_durable(tmp_path: Path) -> None:
    for expected in (1, 2):
        async with folkmoot.open(tmp_path / "data") as cluster:
            assert (await cluster.counter("n").add(1)) == expected


@pytest.mark.real_time
async def test_a_cluster_is_reached_over_tcp() -> None:
    async with (
        over_tcp() as server,
        folkmoot.open(server.url) as cluster,
    ):
        await cluster.counter("n").add(1)
        assert await cluster.counter("n").get() == 1
        assert (await cluster.status())["node_id"] == 1


@pytest.mark.real_time
async def test_a_wrong_address_is_named_within_the_callers_timeout() -> None:
    async with folkmoot.open("folkmoot://127.0.0.1:1") as cluster:
        with pytest.raises(
            folkmoot.OperationTimeout, match=r"127\.0\.0\.1:1 \(.*refused"
        ) as caught:
            await cluster.counter("n").add(1, timeout=0.2)
        assert isinstance(caught.value, TimeoutError)
        assert caught.value.applied == "no"
        with pytest.raises(folkmoot.OperationTimeout, match=r"127\.0\.0\.1:1"):
            await cluster.wait_ready(timeout=0.05)


def test_a_cluster_is_generic_in_its_values() -> None:
    """For the type checker, which reads this test too."""
    cluster = Cluster(["a:1"], None)
    numbers: folkmoot.Map[int] = cluster.map("n", int)
    anything: folkmoot.Map[Any] = cluster.map("a", codec="json")
    assert (numbers.name, anything.name) == ("n", "a")


def test_under_asyncio_itself_a_client_follows_the_leader() -> None:
    """A callback of a link must not start tasks: anyio knows no event loop there."""

    async def main() -> None:
        async with three_nodes() as nodes:
            followers = [node for node in nodes if node.status()["role"] == "follower"]
            for node in followers:
                async with folkmoot.open(f"folkmoot://{node.client_address}") as cluster:
                    await cluster.wait_ready(10)
                    assert await cluster.counter("hits").add(1) > 0

    asyncio.run(main())


@pytest.mark.heavy
async def test_a_cluster_that_is_cancelled_while_it_starts_ends() -> None:
    """It hung for ever, as the server that was starting was shielded."""

    async def use() -> None:
        async with folkmoot.open("memory://") as cluster:
            await cluster.counter("hits").add(1)
            await anyio.sleep_forever()

    for turns in range(0, 60, 3):
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(use)
            for _ in range(turns):
                await anyio.lowlevel.checkpoint()
            tasks.cancel_scope.cancel()


async def test_a_cancelled_body_leaves_an_embedded_cluster_at_once() -> None:
    """The node outlives the body for as long as the client needs to close its session."""
    begun = anyio.current_time()
    with anyio.move_on_after(0.1):
        async with folkmoot.open() as cluster:
            await cluster.counter("hits").add(1)
            await anyio.sleep_forever()
    assert anyio.current_time() - begun < 0.9


@pytest.mark.parametrize("anyio_backend", ["asyncio"])
async def test_one_task_may_open_a_cluster_and_another_close_it() -> None:
    """Reproduces fixtures of pytest-asyncio, which ended with "exit cancel scope in a different
    task"."""
    cluster = folkmoot.open("memory://")
    assert await asyncio.create_task(cluster.__aenter__()) is cluster
    assert await cluster.counter("n").add(1) == 1
    await asyncio.create_task(cluster.__aexit__(None, None, None))
    assert cluster.state is ConnectionState.CLOSED


async def test_a_cluster_is_started_and_closed_without_a_statement() -> None:
    cluster = folkmoot.open("memory://")
    await cluster.close()  # it was not started
    assert await cluster.start() is cluster
    assert await cluster.counter("n").add(1) == 1
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(cluster.close)
        tasks.start_soon(cluster.close)
    await cluster.close()
    assert cluster.state is ConnectionState.CLOSED
    with pytest.raises(folkmoot.UsageError, match="already started"):
        await cluster.start()


async def test_a_clients_figures(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("INFO")
    async with folkmoot.open("memory://") as cluster:
        await cluster.counter("n").add(1)
        async with cluster.lock("l"):
            found = cluster.stats()
        assert (found.state, found.session > 0) == (ConnectionState.CONNECTED, True)
        assert (found.waiting, found.held) == (0, 1)
        assert found.commands >= 2
        assert found.sessions_lost == 0
    told = [record for record in caplog.records if hasattr(record, "folkmoot_event")]
    assert [(one.folkmoot_state, one.folkmoot_session) for one in told] == [  # type: ignore[attr-defined]
        ("connected", found.session),
        ("closed", found.session),
    ]


@pytest.mark.real_time
async def test_a_failed_start_raises_and_leaves_the_cluster_unusable(tmp_path: Path) -> None:
    async with folkmoot.open(tmp_path):
        second = folkmoot.open(tmp_path)
        with pytest.raises(folkmoot.DirectoryLocked):
            await second.start()
        with pytest.raises(folkmoot.UsageError, match="not running"):
            await second.counter("n").add(1)


@pytest.mark.real_time
async def test_an_embedded_server_that_stops_tells_those_who_use_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The body is not cancelled: it may do other things. What it asks for raises, with the cause,
    and so does leaving."""

    def fail(descriptor: int) -> None:
        raise OSError(errno.EIO, "the disk is gone")

    cluster = await folkmoot.open(tmp_path).start()
    with pytest.raises(folkmoot.LockLost):  # noqa: PT012 - the body ends, and then it is raised
        async with cluster.lock("l"):
            monkeypatch.setattr("folkmoot.runtime.system.disk.sync_data", fail)
            await cluster.counter("n").add(1)
    with pytest.raises(folkmoot.ClosedError, match=r"server has stopped.*the disk is gone"):
        await cluster.counter("n").add(1)
    monkeypatch.undo()
    with pytest.raises(folkmoot.StorageError, match="the disk is gone"):
        await cluster.close()


def test_a_program_that_forgets_its_cluster_ends(recwarn: pytest.WarningsRecorder) -> None:
    async def main() -> None:
        cluster = await folkmoot.open("memory://").start()
        await cluster.counter("n").add(1)

    asyncio.run(main())
    trio.run(main)


async def test_a_function_that_runs_once_at_a_time() -> None:
    inside, most = 0, 0
    async with folkmoot.open("memory://") as cluster:

        @cluster.exclusive("job")
        async def work(number: int, *, by: int = 1) -> int:
            nonlocal inside, most
            inside += 1
            most = max(most, inside)
            await anyio.lowlevel.checkpoint()
            inside -= 1
            return number * by

        results = []

        async def call(number: int) -> None:
            results.append(await work(number, by=2))

        async with anyio.create_task_group() as tasks:
            for number in range(5):
                tasks.start_soon(call, number)
        assert (sorted(results), most) == ([0, 2, 4, 6, 8], 1)

        async with cluster.lock("job"), anyio.create_task_group() as tasks:

            async def skipped() -> None:
                assert await cluster.exclusive("job", skip=True)(work.__wrapped__)(1) is None  # type: ignore[attr-defined]
                with pytest.raises(folkmoot.LockTimeout):
                    await cluster.exclusive("job", timeout=0.01)(work.__wrapped__)(1)  # type: ignore[attr-defined]

            tasks.start_soon(skipped)
        with pytest.raises(folkmoot.UsageError, match="async def"):
            cluster.exclusive("job")(len)  # type: ignore[arg-type]


@pytest.mark.filterwarnings("error")
async def test_opening_a_resource_without_settings_gives_no_warning() -> None:
    async with folkmoot.open("memory://") as cluster, cluster.semaphore("s", permits=2).hold():
        assert (await cluster.semaphore("s").describe()).holders


@pytest.mark.heavy
@pytest.mark.real_time
@pytest.mark.parametrize("name", ["log/app.log", "prefix/notes.txt", "incoming/order.csv"])
async def test_unrelated_files_in_the_data_directory_are_kept(tmp_path: Path, name: str) -> None:
    """Reproduces files that were deleted as the remains of a crash."""
    (tmp_path / name).parent.mkdir()
    (tmp_path / name).write_text("mine")
    for run in 1, 2:
        async with folkmoot.open(tmp_path) as cluster:
            assert await cluster.counter("runs").add() == run
    assert (tmp_path / name).read_text() == "mine"


def test_a_relative_directory_stays_where_it_is(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    files = DirectoryFiles("data")
    monkeypatch.chdir("data")
    files.create("one")
    files.close()
    assert (tmp_path / "data" / "one").exists()
