"""Replays with changed and unchanged machines, on one data directory.

tests/e2e/cluster/test_machine_mistakes.py has the other kinds of deployment.
"""

import importlib
import itertools
import shutil
import sys
import threading
from collections import deque
from contextlib import asynccontextmanager, closing, suppress
from pathlib import Path

import anyio
import pytest

import folkmoot
from folkmoot import NodeConfig, ReplayMismatch, StorageFull, kit
from folkmoot.cli.local.processes import free_ports
from folkmoot.core.protocol.fault_record import Fault
from folkmoot.core.state.machine import Registry
from folkmoot.core.state.machine_faults import MachineFault
from folkmoot.primitives import BUILTIN_MACHINES
from folkmoot.server.offline.trial import trial_on_copy
from folkmoot.server.outcomes import digests, recorder
from folkmoot.server.outcomes.fingerprint import changed_parts, fingerprint_of
from folkmoot.server.storage.disk.files import DirectoryFiles
from folkmoot.server.storage.keyring import Key, Keyring
from folkmoot.server.storage.log_store import LogStore
from folkmoot.server.storage.metadata.known_faults import write_known_faults
from folkmoot.server.storage.metadata.outcomes_file import OutcomesFile
from tests.support.asyncio_only import anyio_backend  # noqa: F401
from tests.support.cli.runner import cli
from tests.support.polling import until
from tests.support.storage.faulty_files import FaultyFiles

pytestmark = pytest.mark.real_time

HALL = """
import os, time
from folkmoot import kit
from hall_rules import LIMIT, PRICE
STARTED = time.perf_counter_ns()

class Hall(kit.{base}):
    type_name = "example.hall"
    can_be_tried = True
    {strict}

    def __init__(self, config):
        super().__init__(config)
        self.paid = {{}}

    @kit.command
    def book(self, context: kit.Context, name: str, seats: int) -> None:
        if seats > {limit}:
            {decline}
        context.accept()
        self.paid[name] = seats * {price}
        {also}

    @kit.query
    def get(self, context: kit.QueryContext) -> dict:
        return self.paid

    {hook}
    {saving}
"""
FIRST = {
    "base": "Machine",
    "strict": "",
    "limit": "LIMIT",
    "price": "PRICE",
    "decline": "raise kit.LimitExceeded('too many')",
    "also": "",
    "hook": "",
    "saving": "def snapshot(self): return self.paid\n    def restore(self, data): self.paid = data",
    "rules": "LIMIT, PRICE = 10, 1",
}
ENTRIES = {
    "also": "context.retain()",
    "hook": "retention = kit.Retention.ENTRIES",
    "saving": "def snapshot(self): return self.paid\n"
    "    def restore_item(self, context, name, args, _): self.paid[args[0]] = args[1]",
}
WATCHED = {
    "base": "WatchedMachine",
    "hook": "def is_empty(self): return not self.paid",
    "saving": "def state(self): return self.paid\n    def load(self, data): self.paid = data",
}
LENIENT = "folkmoot_strict_replay = False"
PAID = {"ann": 8, "bob": 2}
FILE = Path("data/outcomes")


class Site:
    """A data directory, and the installed release of its machine."""

    def __init__(self, monkeypatch):
        self.monkeypatch, self.releases = monkeypatch, itertools.count()
        self.config = NodeConfig(data_dir="data")
        self.disk = threading.RLock()  # stops the server's threads while its files are copied
        for name in "create", "extend", "write", "truncate", "rename", "link", "unlink":
            monkeypatch.setattr(DirectoryFiles, name, self._locked(getattr(DirectoryFiles, name)))

    def _locked(self, change):
        def locked(*args, **options):
            with self.disk:
                return change(*args, **options)

        return locked

    def install(self, **changes):
        folder = Path(f"release-{next(self.releases)}").absolute()
        folder.mkdir()
        (folder / "hall.py").write_text(HALL.format(**FIRST | changes))
        (folder / "hall_rules.py").write_text((FIRST | changes)["rules"])
        self.monkeypatch.syspath_prepend(folder)
        self.unload()
        self.machine = importlib.import_module("hall").Hall
        return self.machine

    def unload(self):
        for name in "hall", "hall_rules":
            sys.modules.pop(name, None)

    @asynccontextmanager
    async def open(self, *, kill=False):
        async with folkmoot.open("./data", machines=[self.machine]) as cluster:
            self.cluster, self.node = cluster, cluster._node
            yield
            if kill:
                with self.disk:
                    shutil.copytree("data", "killed")
        if kill:
            shutil.rmtree("data")
            shutil.move("killed", "data")

    async def book(self, name, seats, hall="main"):
        """Book in a transaction, whose first command is a built-in one."""
        with suppress(folkmoot.CommandError):
            async with self.cluster.transaction() as both:
                both.do(self.cluster.map(f"{hall}/guests").set, name, True)
                both.do(Desk(self.cluster.resource(self.machine, hall)).book, name, seats)

    async def fill(self, *, kill=False, **code):
        self.install(**code)
        async with self.open(kill=kill):
            for name, seats in (PAID | {"cy": 11}).items():
                await self.book(name, seats)

    async def read(self, hall="main"):
        """Start, and return the payments and the resources that the status reports."""
        async with self.open():
            paid, _ = await self.cluster.resource(self.machine, hall).query("get")
            return paid, [one["name"] for one in self.node.status()["replay_differences"]]

    async def compact(self):
        replica = self.node.server.replica
        index = replica.multiplexer.index
        await self.cluster.client.admin("snapshot_begin", index)
        await until(lambda: replica.compacting.request(index))
        await self.cluster.client.admin("snapshot_end")
        return index

    def warnings(self):
        trial = trial_on_copy(self.config, Registry.of([*BUILTIN_MACHINES, self.machine]))
        deque(trial.steps(), maxlen=0)
        return " ".join(trial.warnings)


class Desk(kit.Proxy):
    async def book(self, name, seats, **options):
        return await self._write("book", name, seats, **options)


@pytest.fixture
def site(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(recorder, "COST_MAX_S", 0)  # a busy host must not postpone digests
    found = Site(monkeypatch)
    yield found
    found.unload()


def stored():
    return {
        one: one.read_bytes()
        for one in Path("data").rglob("*")
        if one.is_file() and one.name != "LOCK"
    }


async def run(line, code=0):
    return (await anyio.to_thread.run_sync(cli, line, code)).text


BOOK = r"'book' of example.hall 'main' \(context.version 1\) had "
STATE = "'main' .* different state"
REFUSED = {
    "lower limit": ({"strict": LENIENT}, {"limit": 6}, BOOK + "succeeded"),
    "higher limit": ({"strict": LENIENT}, {"limit": 11}, BOOK + "been rejected"),
    "declined by returning": ({"decline": "return"}, {"limit": 6}, BOOK + "succeeded"),
    "imported limit": ({}, {"rules": "LIMIT, PRICE = 6, 1"}, BOOK),
    "imported price": ({}, {"rules": "LIMIT, PRICE = 10, 2"}, STATE),
    "entries": (ENTRIES, {"price": 2}, STATE),
    "deadline": (
        {"also": "context.set_deadline(name, 1 << 40)"},
        {"also": "context.set_deadline(name, 1 << 41)"},
        STATE,
    ),
    "stored bytes": ({}, {"hook": "stored_bytes = property(lambda self: 7)"}, STATE),
    "session's end": ({}, {"hook": "def session_ended(self, c, s): self.paid = {}"}, STATE),
    "removed as idle": ({}, {"hook": "def idle(self): return True"}, STATE),
}


@pytest.mark.heavy
@pytest.mark.parametrize(
    ("case", "kill"), [*((one, False) for one in REFUSED), ("lower limit", True), ("entries", True)]
)
async def test_a_refused_start_changes_nothing(site, case, kill):
    first, change, message = REFUSED[case]
    await site.fill(kill=kill, **first)
    if kill:  # any recovery marks the end of the log as durable
        LogStore.open(DirectoryFiles("data"), site.config.storage, None).close()
    before = stored()
    site.install(**first | change)
    with pytest.raises(ReplayMismatch, match=message):
        site.warnings()
    with pytest.raises(ReplayMismatch, match=message) as caught:
        await site.read()
    assert caught.match(
        "context.version.* query .* read-only.* unordered.*sort it.* Python.* backup"
    )
    assert stored() == before
    site.install(**first)
    assert await site.read() == (PAID, [])


@pytest.mark.heavy
async def test_a_different_state_is_reported_until_a_compaction(site, caplog):
    await site.fill()
    site.install(price=2, strict=LENIENT)
    for _ in range(2):
        caplog.clear()
        assert "different state" in site.warnings()
        assert await site.read() == ({"ann": 16, "bob": 4}, ["main"])
        assert "different state" in caplog.text
    async with site.open():
        await site.compact()
        assert not site.node.status()["replay_differences"]
    assert not site.warnings()


@pytest.mark.heavy
async def test_the_state_that_was_last_served_is_the_one_to_keep(site):
    await site.fill()
    site.install(price=2, strict=LENIENT)
    paid, _ = await site.read()
    site.install(price=2)
    assert await site.read() == (paid, [])


TIMED = """
import time
def timed():
    began = time.perf_counter_ns()
    return lambda: began
LIMIT, PRICE = 10, timed()
"""


@pytest.mark.heavy
@pytest.mark.parametrize(
    "code",
    [
        {"price": "time.perf_counter_ns()"},
        {"price": "STARTED"},
        {"price": "PRICE()", "rules": TIMED},
        {"limit": "int(os.environ['N'])"},
        {"limit": "int(os.environ['N'])", "hook": "started: int = STARTED"},
        {"limit": "int(os.environ['N'])", "hook": "def age(self, since=time.time()): ..."},
        {"rules": "import os; N = int(os.environ['N']); LIMIT, PRICE = N, 1"},
    ],
)
async def test_unchanged_code_opens_despite_a_difference(site, code, monkeypatch):
    monkeypatch.setenv("N", "10")
    await site.fill(**code)
    monkeypatch.setenv("N", "11")
    site.install(**code)
    assert (await site.read())[1] == ["main"]


async def test_a_killed_sole_server_refuses_a_new_exception_from_any_code(site, monkeypatch):
    monkeypatch.setenv("N", "10")
    await site.fill(kill=True, limit="int(os.environ['N'])")
    monkeypatch.setenv("N", "ten")
    with pytest.raises(MachineFault, match="ValueError"):
        await site.read()
    monkeypatch.setenv("N", "10")
    assert await site.read() == (PAID, [])


async def test_deleting_the_file_accepts_one_change(site):
    await site.fill()
    await anyio.Path(FILE).unlink()
    site.install(limit=11)
    assert await site.read() == (PAID | {"cy": 11}, [])
    site.install()
    with pytest.raises(ReplayMismatch):  # that start has recorded the old entries
        await site.read()


async def test_the_file_can_be_deleted_under_a_running_server(site):
    await site.fill()
    async with site.open():
        await anyio.Path(FILE).unlink()
        await site.book("di", 1)
    assert await site.read() == (PAID | {"di": 1}, [])


async def test_the_file_of_another_directory_checks_nothing(site):
    await site.fill()
    with closing(DirectoryFiles("data")) as files:  # two logs can have identical batches
        (_, *header), records = OutcomesFile(files).read()
        OutcomesFile(files).replace([bytes(16), *header], records, durably=False)
    site.install(price=2)
    assert (await site.read())[1] == []


@pytest.mark.heavy
async def test_a_backup_accepts_a_change_and_keeps_the_past(site):
    await site.fill()
    save = "snapshot save saved.fm --data data --machine hall:Hall"
    site.install(limit=6)
    assert "had succeeded" in await run(save, 70)
    site.install()
    await run(save)
    shutil.rmtree("data")
    site.install(limit=6)
    await run(
        "snapshot restore saved.fm --no-successor --embedded --data-dir data --machine hall:Hall"
    )
    assert await site.read() == (PAID, [])


@pytest.mark.heavy
async def test_records_follow_compactions(site):
    await site.fill()
    async with site.open(kill=True):
        index = await site.compact()
        await site.book("di", 5)
    assert OutcomesFile(DirectoryFiles("data")).read()[1][0][0] > index
    site.install(limit=4)
    with pytest.raises(ReplayMismatch):
        await site.read()
    site.install(limit=5)
    assert await site.read() == (PAID | {"di": 5}, [])


@pytest.mark.heavy
@pytest.mark.parametrize("is_quarantined", [False, True])
async def test_a_fault_excuses_only_its_own_consequences(site, is_quarantined):
    site.install(also="" if is_quarantined else "assert name != 'bob'")
    async with site.open():
        await site.book("ann", 1)
        await site.book("bob", 1)
        state = site.node.server.replica.multiplexer
        fault = Fault.of(state.index, state.directory.named("main").id, "'book'", "").marked()
        await site.book("cy", 1)
        await site.book("di", 8, hall="other")
    if is_quarantined:
        write_known_faults(DirectoryFiles("data"), [fault])
    for change in {"limit": 6}, {"price": 2}:
        site.install(**change)
        with pytest.raises(ReplayMismatch, match="'other'"):
            await site.read("other")
    site.install(also="pass")
    assert await site.read("other") == ({"di": 8}, [])


async def test_slow_digests_wait_for_a_clean_stop(site, monkeypatch):
    taken = []
    monkeypatch.setattr(recorder, "BURST_S", -1)  # the first digest exhausts the budget
    monkeypatch.setattr(recorder, "digest_of", lambda *a: taken.append(1) or digests.digest_of(*a))
    await site.fill()
    assert len(taken) == 2
    site.install(price="(2 if name == 'bob' else 1)")
    with pytest.raises(ReplayMismatch, match=STATE):
        await site.read()


async def test_a_large_resource_is_compared_by_its_size(site, monkeypatch):
    monkeypatch.setattr(digests, "ITEMS_MAX", 1)
    await site.fill(**ENTRIES)
    site.install(**ENTRIES | {"also": "context.retain(2)"})
    with pytest.raises(ReplayMismatch, match=STATE):
        await site.read()
    site.install(**ENTRIES, price=2)
    assert (await site.read())[1] == []


async def test_records_outlast_a_full_disk(site, monkeypatch, caplog):
    def refuse(*_):
        raise StorageFull("no space")

    monkeypatch.setattr(OutcomesFile, "append", refuse)
    await site.fill()
    assert caplog.text.count("no space") == 1
    site.install(limit=6)
    with pytest.raises(ReplayMismatch):
        await site.read()


async def test_a_store_without_custom_machines_records_nothing(site):
    async with folkmoot.open("./data") as cluster:
        await cluster.counter("visits").add()
    assert FILE not in stored()


@pytest.mark.parametrize("is_encrypted", [False, True])
def test_a_damaged_file_yields_its_valid_beginning(is_encrypted):
    files = FaultyFiles(keyring=Keyring([Key.generate()] * is_encrypted))
    file, records = OutcomesFile(files), [[index, "secret"] for index in (1, 2, 3)]
    file.replace("header", records[:2], durably=True)
    file.append(records[2:])
    data = files.read("outcomes")
    assert (b"secret" in data) != is_encrypted
    assert file.read() == ("header", records)
    for offset in range(len(data)):
        files.write("outcomes", offset, bytes([data[offset] ^ 1]))
        assert file.read()[1] in ([], records[:2], records)
        files.truncate("outcomes", offset)
        assert file.read()[1] in ([], records[:2])
        files.write("outcomes", 0, data)


def test_recent_records_are_found_in_a_long_file():
    file, records = OutcomesFile(FaultyFiles()), [[n // 2, bytes(30)] for n in range(1, 3000)]
    file.replace("header", records[:1500], durably=False)
    for record in records[1500:]:
        file.append([record])
    for index in 0, 511, 512, 1000, 1400, 1499:
        assert file.written_after(index) == [one for one in records if one[0] > index]


def test_a_fingerprint_sees_code_that_its_file_does_not_show(site):
    first = fingerprint_of(site.install())
    assert fingerprint_of(site.install()) == first
    old_file, old_rules = sys.modules["hall"].__file__, sys.modules["hall_rules"].__file__
    site.install(price="PRICE * 2")
    shutil.copy(old_file, sys.modules["hall"].__file__)
    (part,) = changed_parts(first, fingerprint_of(site.machine))
    assert part.startswith(sys.implementation.name)
    site.install(rules="LIMIT, PRICE = 6, 1")
    shutil.copy(old_rules, sys.modules["hall_rules"].__file__)
    assert changed_parts(first, fingerprint_of(site.machine)) == {"constants"}


async def test_a_refusal_says_when_only_a_constant_has_changed(site):
    await site.fill()
    sys.modules["hall"].LIMIT = 6
    with pytest.raises(ReplayMismatch, match=r"A constant that example\.hall uses has changed"):
        await site.read()


@pytest.mark.heavy
@pytest.mark.parametrize(
    "limit", ["int(os.environ['SEATS'])", "int(TEXT)", "int(pathlib.Path('seats').read_text())"]
)
async def test_a_changed_limit_cannot_undo_a_command(site, monkeypatch, limit):
    rules = f"import os, pathlib; TEXT = os.environ['SEATS']; LIMIT = {limit}"

    def install(seats):
        monkeypatch.setenv("SEATS", seats)
        Path("seats").write_text(seats)
        site.install(rules=f"{rules}; PRICE = 1")

    install("10")
    await site.fill(rules=f"{rules}; PRICE = 1")
    install("6")
    with pytest.raises(ReplayMismatch, match="stop the server and delete") as refusal:
        await site.read()
    assert "variable, file or setting" in str(refusal.value)
    install("10")
    assert await site.read() == (PAID, [])


@pytest.mark.heavy
@pytest.mark.parametrize(("name", "value"), [("SEATS", "9"), ("SEATS", "99"), ("COST", "2")])
async def test_a_changed_variable_that_undoes_no_command_is_accepted(
    site, monkeypatch, name, value
):
    rules = "import os; LIMIT = int(os.getenv('SEATS', 10)); PRICE = int(os.getenv('COST', 1))"
    await site.fill(rules=rules)
    monkeypatch.setenv(name, value)
    site.install(rules=rules)
    _, reported = await site.read()
    assert bool(reported) == (value != "9")
    monkeypatch.delenv(name)  # with 99 seats, the replay has accepted a rejected command
    site.install(rules=rules)
    paid, _ = await site.read()
    assert paid == PAID


@pytest.mark.heavy
@pytest.mark.parametrize(
    ("code", "lost"),
    [
        (ENTRIES, ""),
        (WATCHED, ""),
        ({"also": "self.paid[name] = (seats, 0.5)"}, ""),
        ({"hook": "last = 0", "also": "self.last = 0"}, ""),
        ({"hook": "last = 0", "also": "self.last = seats"}, "last"),
        ({"hook": "__slots__ = ('last',)", "also": "self.last = [self]"}, "last"),
        (WATCHED | {"also": "self._last = name"}, "_last"),
        (ENTRIES | {"price": 2}, "paid"),
    ],
)
@pytest.mark.rotating
async def test_a_trial_names_the_attributes_that_a_snapshot_loses(site, code, lost):
    await site.fill(kill=True, **code)
    assert site.warnings().partition("'main': ")[2].partition(".")[0] == lost


@pytest.mark.slow
@pytest.mark.rotating
async def test_log_check_prints_refusals_and_warnings(site):
    await site.fill()
    line = "log check data --machine hall:Hall"
    site.install(limit=6)
    assert "had succeeded" in await run(line, 70)
    site.install(price=2, strict=LENIENT, also="self.takings = 1")
    printed = await run(line)
    assert "different state" in printed
    assert "takings" in printed


@pytest.mark.heavy
async def test_the_check_of_a_server_fails_for_an_omitted_machine(site):
    await site.fill()
    line = "server --check --data-dir data --address 127.0.0.1:{},127.0.0.1:{}".format(
        *free_ports(2)
    )
    for _ in "in the log", "in the snapshot":
        before = stored()
        printed = await run(line, 73)
        assert "missing here for example.hall 'main'" in printed
        assert "is valid" not in printed
        assert "warning" not in await run(f"{line} --machine hall:Hall")
        assert stored() == before
        async with site.open():
            await site.compact()
            assert "example.hall 'main'" in await run(f"--timeout 0.1 {line}", 73)
