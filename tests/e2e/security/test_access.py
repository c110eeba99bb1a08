"""Rules, tokens, quotas and the audit trail, as an operator and programs meet them."""

from __future__ import annotations

import json
import os
import threading
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import anyio
import pytest

import folkmoot
from folkmoot.cli.common.exits import ExitCode
from folkmoot.cli.local.processes import LocalCluster, local_cluster
from folkmoot.core.diagnostics.audit import Audited
from folkmoot.server.audit_trail import PER_SECOND_MAX, WAITING_MAX, AuditTrail
from folkmoot.settings import certificates
from tests.support.asyncio_only import anyio_backend  # noqa: F401
from tests.support.processes import run_python


@pytest.fixture(scope="module")
def cluster() -> Iterator[LocalCluster]:
    with local_cluster(nodes=3, port=0, tls=True) as found:
        for server in found.servers:
            with server.config_path.open("a") as file:
                file.write(f'\n[audit]\ndirectory = "{found.directory}/audit-{server.node_id}"\n')
        found.start()
        anyio.run(found.wait_ready, 30)
        assert "is an administrator" in say(found, "access on")
        yield found
        anyio.run(found.stop)


def say(cluster: LocalCluster, words: str, exits: int = 0, **variables: str) -> str:
    done = run_python(
        "-m", "folkmoot", "--url", cluster.url, *words.split(), env=os.environ | variables
    )
    assert done.returncode == exits, done.stderr
    return (done.stdout or done.stderr).strip()


def client(cluster: LocalCluster, name: str) -> folkmoot.Cluster:
    folder, _ = certificates.issue(cluster.directory / "certs", "client", name)
    return folkmoot.open(cluster.url, tls=folder)


def trail(folder: Path, pattern: str = "audit-*/*.jsonl") -> list[dict[str, Any]]:
    return [
        json.loads(one) for path in folder.glob(pattern) for one in path.read_text().splitlines()
    ]


async def test_rules_and_a_watch_whose_right_is_taken_away(cluster: LocalCluster) -> None:
    say(cluster, "access allow billing invoices write lock")
    assert say(cluster, "access test billing invoices/7 read").startswith("allowed by `allow")
    assert say(cluster, "access test billing invoices2 read", 1) == "denied as no rule allows it"
    async with client(cluster, "billing") as billing:
        paid, due = billing.map("invoices/paid"), billing.map("invoices/due")
        async with billing.lock("invoices/7") as held:
            await paid.set("7", True, fence=held)
        with pytest.raises(folkmoot.PermissionDenied, match="access allow client/billing 'wages'"):
            await billing.lock("wages").acquire()
        async with paid.watch() as ended, due.watch() as goes_on:
            await anyio.to_thread.run_sync(say, cluster, "access deny billing invoices/paid read")
            with pytest.raises(folkmoot.PermissionDenied):
                await anext(ended)
            assert isinstance(await anext(goes_on), folkmoot.Resync)
        assert "invoices/paid" not in [one.name for one in await billing.resources()]
    assert "deny\tclient/billing\tinvoices/paid\tread" in say(cluster, "access ls")
    assert "write" in say(cluster, "access remove billing invoices/paid")
    found = {(one["event"], one["identity"], one.get("why")) for one in trail(cluster.directory)}
    assert ("denied", "client/billing", None) in found
    assert ("session ended", "client/billing", "rights revoked") in found


async def test_a_view_raises_while_its_right_is_taken_away(cluster: LocalCluster) -> None:
    say(cluster, "access allow viewer flags write")
    async with client(cluster, "viewer") as viewer, viewer.map("flags").cached() as view:
        await viewer.map("flags").set("beta", True)
        snapshots = view.snapshots()
        await anext(snapshots)
        await anyio.to_thread.run_sync(say, cluster, "access deny viewer flags read")
        with pytest.raises(folkmoot.PermissionDenied), anyio.fail_after(20):
            await anext(snapshots)
        with pytest.raises(folkmoot.PermissionDenied):
            view.get("beta")
        await anyio.to_thread.run_sync(say, cluster, "access remove viewer flags read")
        await anyio.to_thread.run_sync(say, cluster, "access allow viewer flags read")
        with anyio.fail_after(40):
            while view.is_stale:  # noqa: ASYNC110 - reads raise until then
                await anyio.sleep(0.05)
        assert view == {"beta": True}


async def test_one_rule_covers_a_pool_and_each_slot_of_a_fence_needs_read(
    cluster: LocalCluster,
) -> None:
    say(cluster, "access allow scribe notes write")
    say(cluster, "access allow scribe gpus/slots/a read")
    async with client(cluster, "trainer") as trainer, client(cluster, "scribe") as scribe:
        pool = trainer.pool("gpus", ["a", "b"])
        with pytest.raises(folkmoot.PermissionDenied, match="allow client/trainer 'gpus' read`"):
            await pool.describe()
        with pytest.raises(folkmoot.PermissionDenied, match="allow client/trainer 'gpus' lock`"):
            await pool.hold().obtain()
        await anyio.to_thread.run_sync(say, cluster, "access allow trainer gpus lock")
        async with pool.hold(2) as held:
            await scribe.map("notes").set("k", 1, fence=held.fences["a"])
            with pytest.raises(folkmoot.PermissionDenied):
                await scribe.map("notes").set("k", 2, fence=held.fence)


async def test_a_token_and_no_secret_in_any_output(cluster: LocalCluster) -> None:
    token = say(cluster, "token issue cron")
    say(cluster, "access allow cron reports write")
    said = [say(cluster, "set wages PLANTED-KEY PLANTED-VALUE", 77, FOLKMOOT_TLS_TOKEN=token)]
    said += [say(cluster, "status", FOLKMOOT_TLS_TOKEN=token), say(cluster, "token ls")]
    said.append(say(cluster, "ls", ExitCode.DENIED, FOLKMOOT_TLS_TOKEN=token + "PLANTED"))
    async with folkmoot.open(cluster.url, token=token + "\n") as cron:
        await cron.map("reports").set("PLANTED-KEY", "PLANTED-VALUE")
        with pytest.raises(folkmoot.PermissionDenied):
            await cron.map("wages").get("PLANTED-KEY")
        said += [repr(cron), repr(cron.client.config)]
        await anyio.to_thread.run_sync(say, cluster, "token revoke cron")
        with pytest.raises(folkmoot.PermissionDenied, match="revoked"):
            await cron.map("reports").get("k")
    said += [one.log_path.read_text() for one in cluster.servers] + [str(trail(cluster.directory))]
    secret = token.partition(":")[2]
    assert not [one for one in said if "PLANTED" in one or secret in one]
    files = [one for one in cluster.directory.rglob("*") if one.is_file()]
    assert not [one for one in files if secret.encode() in one.read_bytes()]


async def test_sessions_are_listed_with_their_identities(cluster: LocalCluster) -> None:
    say(cluster, "access allow porter door lock")
    async with client(cluster, "porter") as porter, porter.lock("door"):
        listed = await anyio.to_thread.run_sync(say, cluster, "status --sessions")
    assert ["client/porter"] in [line.split("\t")[7:] for line in listed.splitlines()]


async def test_a_quota(cluster: LocalCluster) -> None:
    say(cluster, "access allow batch-* scratch write")
    say(cluster, "access quota batch-* --bytes 1k")
    async with client(cluster, "batch-1") as one, client(cluster, "batch-2") as other:
        await one.map("scratch/1").set("a", "x" * 1000)
        with pytest.raises(folkmoot.LimitExceeded, match=r"its quota of 1000 bytes.*history=0"):
            await one.map("scratch/1").set("b", "")
        await other.map("scratch/2").set("b", "")
    assert "bytes\t1104\t1000" in say(cluster, "access quota batch-1")


@pytest.mark.rotating
async def test_the_least_rights_for_a_queue(cluster: LocalCluster) -> None:
    token = say(cluster, "token issue sender")
    for words in "allow sender post publish", "allow taker post consume", "quota taker --bytes 1k":
        say(cluster, f"access {words}")
    say(cluster, "pub post/news hello", FOLKMOOT_TLS_TOKEN=token)
    async with client(cluster, "taker") as taker:

        async def put_when_it_waits() -> None:  # so the taker is the queue's creator
            while not await taker.resources():
                pass
            as_sender = partial(say, FOLKMOOT_TLS_TOKEN=token)
            await anyio.to_thread.run_sync(as_sender, cluster, f"queue put post/jobs {'x' * 2000}")

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(put_when_it_waits)
            async with taker.queue("post/jobs").take():
                used = await anyio.to_thread.run_sync(say, cluster, "access quota taker")
        assert "resources\t1" in used
        assert "bytes\t0\t1000" in used
        with anyio.fail_after(20), pytest.raises(folkmoot.PermissionDenied):
            await taker.schedule("post/yearly", "0 0 1 1 *").run(lambda _: anyio.sleep_forever())


@pytest.mark.rotating
def test_mistakes_are_named_and_are_no_changes(cluster: LocalCluster, tmp_path: Path) -> None:
    say(cluster, "access remove nobody nothing", 1)
    say(cluster, "token revoke nobody", 1)
    say(cluster, "access test node/3 wages write", 2)
    assert "_TLS_TOKEN" in say(cluster, "status", 2, FOLKMOOT_TLS_DIRECTORY=str(tmp_path))
    for one in trail(cluster.directory):
        assert one.get("who") != "client/nobody"
        assert one.get("ids") != []


@pytest.mark.rotating
async def test_administrative_actions_are_recorded_in_the_audit_trail(
    cluster: LocalCluster,
) -> None:
    async with folkmoot.open(cluster.url) as root:
        await root.lock("stuck").acquire()
        await root.lock("stuck").break_lock()
    say(cluster, f"snapshot save {cluster.directory}/backup")
    say(cluster, "member demote 3 --force")
    say(cluster, "member promote 3")
    found = {one.get("operation", one["event"]) for one in trail(cluster.directory)}
    assert found >= {"break_lock", "snapshot_begin", "demote_member", "members", "rule"}


def test_a_disk_that_stands_still_costs_records_and_no_time(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    config = folkmoot.AuditConfig(directory=str(tmp_path), bytes_max=1 << 22)
    audit, goes_on, append = (
        AuditTrail(config, 1, lambda: 0.0),
        threading.Event(),
        AuditTrail._append,
    )

    def stuck(*args: Any) -> None:
        goes_on.wait()
        append(*args)

    monkeypatch.setattr(AuditTrail, "_append", stuck)
    for number in range(WAITING_MAX):
        audit.add(Audited("denied", f"client/{number}", {}))
    audit.add(Audited("rule", "client/root", {}))
    for who in ["client/eve"] * WAITING_MAX + ["client/ann"]:
        audit.add(Audited("deleted", who, {}))
    goes_on.set()
    audit.close()
    audit._thread.join()
    assert sum(one.get("count", 1) for one in trail(tmp_path, "*")) == 2 * WAITING_MAX + 2
    acts = [one["identity"] for one in trail(tmp_path, "resources.*")]
    assert acts == ["client/eve"] * PER_SECOND_MAX + ["client/ann"], "a flood keeps nobody out"
    assert len(trail(tmp_path, "clients.*")) < WAITING_MAX * 0.51
    assert [one["event"] for one in trail(tmp_path, "changes.*")] == ["rule"]


def test_the_trail_is_bounded_and_private(tmp_path: Path) -> None:
    config = folkmoot.AuditConfig(directory=str(tmp_path), bytes_max=1 << 16)
    audit = AuditTrail(config, 1, lambda: 0.0)
    for number in range(1000):
        for event in ("rule", "denied", "deleted"):
            audit.add(Audited(event, f"client/{number}", {"name": "a\nb"}))
    audit.close()
    audit._thread.join()
    assert 1 << 15 < sum(one.stat().st_size for one in tmp_path.iterdir()) <= 1 << 16
    assert {one.stat().st_mode & 0o777 for one in tmp_path.iterdir()} == {0o600}
    assert trail(tmp_path, "changes.jsonl")[-1]["identity"] == "client/999"


def test_denials_are_bounded_for_each_identity_and_second(tmp_path: Path) -> None:
    now = 0.0
    audit = AuditTrail(folkmoot.AuditConfig(directory=str(tmp_path)), 1, lambda: now)
    for who in ["client/eve"] * (PER_SECOND_MAX + 7) + ["client/ann"]:
        audit.add(Audited("denied", who, {}))
    now = 1.0
    audit.add(Audited("denied", "client/eve", {}))
    audit.close()
    audit._thread.join()
    lines = trail(tmp_path, "clients.jsonl")
    written = [one["identity"] for one in lines if one["event"] == "denied"]
    assert written == ["client/eve"] * PER_SECOND_MAX + ["client/ann", "client/eve"]
    assert sum(one.get("count", 0) for one in lines) == 7


def test_audit_records_of_replayed_entries_are_marked(tmp_path: Path) -> None:
    audit = AuditTrail(folkmoot.AuditConfig(directory=str(tmp_path)), 1, lambda: 0.0)
    audit.replayed_to = 5
    for index in (0, 5, 6):
        audit.add(Audited("rule", "client/root", {}, index))
    audit.close()
    audit._thread.join()
    assert [one.get("replayed") for one in trail(tmp_path, "changes.jsonl")] == [None, True, None]


@pytest.mark.rotating
def test_export_and_import_obey_the_rules(cluster: LocalCluster, tmp_path: Path) -> None:
    mover = {"FOLKMOOT_TLS_TOKEN": say(cluster, "token issue mover")}
    say(cluster, "set moved/open k public --codec json")
    say(cluster, "set moved/secret k hidden")
    say(cluster, "access allow mover moved/open read")
    say(cluster, "access allow mover copies write")
    file = tmp_path / "export.jsonl"
    printed = say(cluster, f"export --all -o {file}", **mover)
    assert "secret" not in printed + file.read_text()
    say(cluster, f"export moved/secret -o {file}", ExitCode.DENIED, **mover)
    file.write_text(file.read_text().replace("public", "edited"))
    say(cluster, f"import {file}", ExitCode.DENIED, **mover)
    assert say(cluster, "get moved/open k") == "public"
    say(cluster, f"import {file} --into copies/one", **mover)
    assert say(cluster, "get copies/one k --raw") == '"edited"'
    assert say(cluster, "codec copies/one") == "json"
