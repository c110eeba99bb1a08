"""The time limit on calls into machines, applied to a server in the test's own main thread."""

import sys
import time
import traceback
from unittest.mock import Mock

import anyio
import pytest

import folkmoot
from folkmoot.client.client import Client
from folkmoot.core.protocol.fault_record import Fault
from folkmoot.core.replica.maintenance.fault_reporter import FaultReporter
from folkmoot.core.replica.maintenance.rescue import RescueKeeper
from folkmoot.core.state.apply_results import Found
from folkmoot.core.state.deadlines import Deadlines
from folkmoot.core.state.machine_faults import MachineFault
from folkmoot.core.state.machine_faults.hung_queries import RESEND_S, HungQueries
from folkmoot.core.state.machine_faults.votes import Findings, decode_findings
from folkmoot.core.state.resources.resource_types import ResourceTypes
from folkmoot.primitives import BUILTIN_MACHINES
from folkmoot.server.hangs import watch
from folkmoot.server.hangs.limit import CallLimit
from folkmoot.server.outcomes import check
from tests.support import hanging
from tests.support.hanging import Hanging, set_hang
from tests.support.polling import until, wait_until

pytestmark = pytest.mark.real_time
LIMIT_S = 0.2


@pytest.fixture
def anyio_backend():
    return "asyncio"


@pytest.fixture(autouse=True)
def _hangs(tmp_path, monkeypatch):
    monkeypatch.setenv("HANGS", str(tmp_path))
    monkeypatch.setattr(hanging, "slow", lambda _: time.sleep(2 * LIMIT_S))
    tracer = sys.gettrace()
    yield
    sys.settrace(tracer)  # for coverage


@pytest.fixture
def limit():
    with CallLimit(LIMIT_S) as limit:
        limit.code.add([Hanging, *BUILTIN_MACHINES])
        yield limit


@pytest.fixture
async def cluster(limit):
    async with folkmoot.open("memory://", machines=[Hanging]) as cluster:
        await add(cluster, 1)
        yield cluster


async def add(cluster, count, name="total"):
    return await cluster.resource(Hanging, name).command("add", count)


async def get(cluster):
    return (await cluster.resource(Hanging, "total").query("get"))[0]


@pytest.mark.heavy
@pytest.mark.parametrize("how", hanging.INTERRUPTIBLE)
async def test_a_hung_command_breaks_only_its_resource(cluster, how, caplog):
    set_hang("add2", how)
    with pytest.raises(folkmoot.ResourceBroken, match="'add' raised MachineTimeout"):
        await add(cluster, 2)
    assert f", in {how}\n" in caplog.text
    assert await add(cluster, 1, "other") == 1
    assert sys.getprofile() is None


async def test_a_hung_hook_breaks_its_resource(cluster, caplog):
    set_hang("on_deadline", "sleep")
    await cluster.resource(Hanging, "total").command("remind")
    await until(lambda: "is broken" in caplog.text)
    with pytest.raises(folkmoot.ResourceBroken, match=r"on_deadline.* raised MachineTimeout"):
        await get(cluster)


@pytest.mark.parametrize("how", ["sleep", "returns_anyway"])
async def test_a_hung_query_fails_only_that_call(cluster, how):
    set_hang("get", how)
    with pytest.raises(folkmoot.CommandError, match=r"Hanging\.get has not returned after 0\.2 s"):
        await get(cluster)
    set_hang("get", None)
    assert await get(cluster) == 1


@pytest.mark.parametrize("place", ["get", "constructor"])
async def test_a_hung_query_is_not_run_again_for_a_new_session(cluster, place):
    addresses = cluster.client.core.connector.addresses.cluster.given
    for how in "sleep", None:
        set_hang(place, how)
        async with Client(addresses, cluster.client._transport) as client:
            with pytest.raises(folkmoot.CommandError, match="MachineTimeout"):
                await client.resource("new", Hanging.type_name).query("get")


def test_a_resent_query_gets_its_error_for_a_limited_time():
    hung = HungQueries()
    hung.add("query", "first connection", folkmoot.CommandError("hung"), 0)
    hung.check("other query", "second connection", 1)
    with pytest.raises(folkmoot.CommandError, match="hung"):
        hung.check("query", "second connection", 1)
    hung.check("query", "second connection", RESEND_S)
    assert not hung.errors


async def test_a_call_to_folkmoot_finishes_before_the_interruption(cluster, monkeypatch, caplog):
    finished = []
    monkeypatch.setattr(Deadlines, "set", lambda *_: finished.append(time.sleep(4 * LIMIT_S)))
    set_hang("add2", "calls_folkmoot")
    with pytest.raises(folkmoot.ResourceBroken, match="MachineTimeout"):
        await add(cluster, 2)
    assert finished
    (error,) = [one.exc_info[1] for one in caplog.records if one.exc_info]
    assert "in set_deadline" not in "".join(traceback.format_exception(error))


async def test_a_built_in_machine_is_not_interrupted(cluster, monkeypatch):
    finished = []
    monkeypatch.setattr(Deadlines, "set", lambda *_: finished.append(time.sleep(2 * LIMIT_S)))
    await cluster.map("map").set("key", 1, ttl=60)
    assert finished


async def test_short_calls_do_not_add_up(cluster, monkeypatch):
    monkeypatch.setattr(hanging, "slow", lambda _: time.sleep(LIMIT_S / 20))
    set_hang("add1", "slow")
    async with anyio.create_task_group() as tasks:
        for _ in range(40):
            tasks.start_soon(add, cluster, 1)
    assert await get(cluster) == 41


@pytest.mark.slow
async def test_saving_and_restoring_have_no_limit(limit, tmp_path):
    async with folkmoot.open(tmp_path / "data", machines=[Hanging]) as cluster:
        await add(cluster, 1)
        _, index = await cluster.resource(Hanging, "total").query("get")
        set_hang("snapshot", "slow")

        async def is_saved():
            return (await cluster.client.admin("snapshot_begin", index))["phase"] == "ready"

        await until(is_saved)
    for place in "restore", "constructor":
        set_hang(place, "slow")
    async with folkmoot.open(tmp_path / "data", machines=[Hanging]) as cluster:
        assert await get(cluster) == 1


async def run(directory, limit_s, action):
    with CallLimit(limit_s) as limit:
        limit.code.add([Hanging])
        async with folkmoot.open(directory / "data", machines=[Hanging]) as cluster:
            return await action(cluster)


async def test_an_entry_that_was_applied_never_becomes_a_fault(tmp_path, monkeypatch):
    await run(tmp_path, LIMIT_S, lambda cluster: add(cluster, 2))
    set_hang("add2", "slow")
    monkeypatch.setattr(check, "changed_parts", lambda *_: {"code"})
    with pytest.raises(MachineFault, match="FOLKMOOT_MACHINE_TIMEOUT_S=0"):
        await run(tmp_path, LIMIT_S / 2, get)
    assert await run(tmp_path, 0, get) == 2


@pytest.mark.slow
@pytest.mark.parametrize(
    ("place", "missing"),  # 0.7.0 writes no `outcomes`, and a killed server no `applied`
    [("add2", "outcomes"), ("add2", "applied"), ("constructor", "outcomes")],
)
async def test_a_call_that_has_finished_before_has_no_limit(tmp_path, place, missing):
    async def read_and_hang(cluster):
        assert await get(cluster) == 2
        with pytest.raises(folkmoot.ResourceBroken, match="MachineTimeout"):
            await add(cluster, 3)

    await run(tmp_path, 0, lambda cluster: add(cluster, 2))
    (tmp_path / "data" / missing).unlink()
    set_hang(place, "slow")
    set_hang("add3", "sleep")
    assert await run(tmp_path, LIMIT_S / 2, get) == 2
    await run(tmp_path, LIMIT_S / 2, read_and_hang)


@pytest.mark.slow
@pytest.mark.parametrize("place", ["add2", "constructor"])
async def test_a_call_that_was_interrupted_is_interrupted_again(tmp_path, monkeypatch, place):
    async def hang(cluster):
        await cluster.counter("first").add()
        monkeypatch.setattr(Findings, "next_report", lambda *_: None)  # no verdict skips the call
        monkeypatch.setattr(ResourceTypes, "check_machine", lambda *_: None)  # admit the command
        with pytest.raises(folkmoot.CommandError, match="MachineTimeout"):
            await add(cluster, 2)

    set_hang(place, "sleep")
    await run(tmp_path, LIMIT_S, hang)
    assert await run(tmp_path, LIMIT_S, lambda cluster: cluster.counter("first").get()) == 1


async def test_an_embedded_server_logs_the_stack_once(monkeypatch, caplog):
    def hang_until_logged(_):
        wait_until(lambda: "has not returned" in caplog.text, 30)
        time.sleep(LIMIT_S)  # a second report would come now

    monkeypatch.setattr(hanging, "slow", hang_until_logged)
    monkeypatch.setattr(watch, "INTERVAL_S", 0.01)
    monkeypatch.setattr(watch, "WARN_S", 0.05)
    config = folkmoot.ClientConfig(session_timeout_s=60)
    async with folkmoot.open("memory://", config=config, machines=[Hanging]) as cluster:
        set_hang("add2", "slow")
        assert await add(cluster, 2) == 2
    assert caplog.text.count("Hanging.add has not returned") == 1
    assert "in hang_until_logged" in caplog.text


@pytest.mark.parametrize("is_observed", [True, False])
def test_only_a_member_that_saw_a_timeout_adds_its_vote_to_the_verdict(is_observed):
    fault = Fault(7, 3, "'add'", "raised MachineTimeout")
    findings = Findings(1, 1.0, 0, known=[] if is_observed else [(7, 3)])
    votes = [Found(number, [fault], []) for number in (2, 3)]
    findings.applied(Mock(failed=[Mock(fault=fault)], found=votes), {}, [{1, 2, 3}])
    assert (findings.next_report(0) is not None) == is_observed
    assert not findings.is_open


@pytest.mark.parametrize(("level", "startup_index"), [(7, None), (8, 9)])
def test_a_report_of_a_timeout_keeps_its_old_format_below_level_8(level, startup_index):
    fault, findings = Fault(7, 3, "'add'", "raised MachineTimeout"), Findings(1, 1.0, 0)
    findings.applied(Mock(failed=[Mock(fault=fault)], found=[]), {}, [{1, 2, 3}])
    local = Mock(raft=Mock(last_index=9), multiplexer=Mock(index=9, levels={"": level}))
    sent = []
    FaultReporter(local, findings, Mock(add_findings=sent.append)).turn(0)
    assert decode_findings(sent[0].payload) == Found(1, [fault], [], startup_index)


def test_the_rescue_folder_keeps_the_log_up_to_the_verdict():
    local, storage = Mock(), Mock()
    local.multiplexer.directory.broken = {3: Mock(fault=Mock(index=7))}
    keeper = RescueKeeper(local, storage)
    for committed in range(7, 12):
        keeper.update(committed, is_disk_low=False, is_voting=committed < 10)
    assert [call.args[0].committed for call in storage.post.call_args_list] == [7, 10]
