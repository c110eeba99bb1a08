"""The ways in which data moves, each with what export.md, backup.md or growing.md promises."""

import itertools
import json
import tempfile
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from unittest import mock

from anyio.from_thread import start_blocking_portal

import folkmoot.sync
from folkmoot.cli.local.processes import free_ports
from folkmoot.core.config import JoinConfig
from folkmoot.core.errors import NotAMember
from folkmoot.core.replica.membership import lifecycle
from tests.search.round_trips.contents import (
    EXPORTED,
    KEYED,
    KINDS,
    OWNED,
    Write,
    Writer,
    perform,
    read_state,
)
from tests.support.cli.runner import cli
from tests.support.nodes import QUICK, voters
from tests.support.odd_values import check_same, exact
from tests.support.polling import wait_until

PATIENT = folkmoot.ClientConfig(session_timeout_s=120, operation_timeout_s=60)
UNDOING = ("import_missing", "import_replace", "restore_past")
REBUILDING = ("restore", "restore_stopped", "recover")
JOURNEYS = ("grow", "move", "restart", "copy", "copy_backup", *REBUILDING, *UNDOING)


def generate(random, kinds=None, journeys=JOURNEYS, count=3):
    """Return a setup and steps. A step is a `Write`, or the name of a method of `Store`."""
    writer, steps = Writer(random, kinds or random.sample(KINDS, random.choice((2, 4, 11)))), []
    # Only a shared directory can grow, so that journey comes first.
    for journey in sorted(random.sample(journeys, count), key=lambda one: one != "grow"):
        steps += writer.some(25)
        if journey in UNDOING:
            steps += ["mark", *writer.some(20)]
        steps += [*random.choice(([], ["compact"])), journey]
    return writer.setup, steps


def without_leases(state):
    """Return the state that remains when all leases end, apart from their jobs."""
    kept = {kind: {k: one for k, one in state[kind].items() if OWNED not in k} for kind in KEYED}
    left_out = ("queue", "running") if state["running"] else ()
    return {part: one for part, one in (state | kept).items() if part not in left_out}


def without_versions(state):
    """Return the data that an import sets. Its entries get new versions."""
    entries = {kind: {key: one[:2] for key, one in state[kind].items()} for kind in KEYED}
    return {kind: state[kind] for kind in EXPORTED} | entries


def compare(found, wanted):
    for part in wanted:
        check_same(f"the {part} differs", found[part], wanted[part])


def command(*words, url=None):
    done = cli([*words, *(["--timeout=60"] if url else [])], None, url=url)
    assert done.code == 0, f"`{words[0]}` exits with {done.code}\n{words}: {done.err}"
    return done


class Server:
    """A member in this process. Its directory and addresses outlast `stop`."""

    def __init__(self, portal, directory, **settings):
        self._portal, self._stack = portal, ExitStack()
        self.directory, self.settings = directory, settings
        self.peer, self.client = (f"127.0.0.1:{port}" for port in free_ports(2))
        self.url, self.flag = f"folkmoot://{self.client}", f"--address={self.peer},{self.client}"

    def start(self):
        addresses = {"peer_address": self.peer, "client_address": self.client}
        settings = {"data_dir": str(self.directory), "raft": QUICK, **addresses, **self.settings}
        self.node = folkmoot.Node(folkmoot.NodeConfig(**settings))
        with suppress(folkmoot.DirectoryLocked):  # a shared directory's server is still stopping
            return self._stack.enter_context(self._portal.wrap_async_context_manager(self.node))

    def stop(self):
        with suppress(NotAMember):
            self._stack.close()


class Store:
    """The data of one run. Each journey takes the present state, and checks the next one."""

    def __init__(self, stack, setup, *, is_shared):
        self._stack, self._setup, self._numbers = stack, setup, itertools.count()
        self._root = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        self._portal = stack.enter_context(start_blocking_portal())
        self._server = self._new_server()
        self._is_shared, self._lease_id, self._mark = is_shared, None, None
        if not is_shared:
            self._server.start()

    @property
    def url(self):
        return f"shared://{self._server.directory}" if self._is_shared else self._server.url

    def _new_path(self):
        return self._root / str(next(self._numbers))

    def _new_server(self, **settings):
        server = Server(self._portal, self._new_path(), **settings)
        self._stack.callback(server.stop)
        return server

    def _lease(self, cluster):
        self._lease_id = self._lease_id or cluster.lease(86_400).id
        return cluster.find_lease(self._lease_id)

    def write(self, writes):
        with folkmoot.sync.open(self.url, config=PATIENT) as cluster:
            for one in writes:
                perform(self._setup.proxy(cluster, one.kind), one, partial(self._lease, cluster))

    def state(self, url=None):
        with folkmoot.sync.open(url or self.url, config=PATIENT) as cluster:
            return read_state(cluster, self._setup)

    def _backup(self, *flags, url=None):
        command("snapshot", "save", file := self._new_path(), *flags, url=url)
        return file

    def _export(self, *flags, url=None):
        command("export", "--all", "-o", file := self._new_path(), *flags, url=url)
        return file

    def compact(self, before):
        self._backup(url=self.url)
        compare(self.state(), before)

    def restart(self, before):
        self._server.stop()
        self._server.start()
        compare(self.state(), before)

    def grow(self, before):
        """Serve a shared directory, and revoke its lease, which no client can use any more."""
        wait_until(self._server.start, interval_s=0.1)
        self._is_shared, self._lease_id = False, None
        self.move(before)
        for number, *_ in command("lease", "ls", url=self.url).rows:
            command("lease", "revoke", number, url=self.url)
        self._check_leases_ended(before)

    def move(self, before):
        """Join a second member, and remove the first."""
        old = self._server
        number = old.settings.get("node_id", 1)
        new = self._new_server(node_id=number + 1, join=JoinConfig(addresses=old.client))
        new.start()
        wait_until(lambda: len(self._portal.call(voters, new.node)) == 2)
        command("member", "wait", number + 1, url=f"{old.url},{new.client}")
        command("member", "remove", number, url=f"{old.url},{new.client}")
        old.stop()
        self._server, self._mark = new, None
        compare(self.state(), before)

    def restore(self, before):
        self._restore(before, self._backup(url=self.url))

    def restore_stopped(self, before):
        self._server.stop()
        self._restore(before, self._backup("--data", self._server.directory))

    def _restore(self, before, file):
        old, new = self._server, self._new_server()
        old.stop()
        places = "--data-dir", new.directory, "--after", old.directory
        command("snapshot", "restore", file, *places, new.flag)
        self._start_new_cluster(new, before)

    def recover(self, before):
        server = self._server
        server.stop()
        command(
            "recover",
            server.directory,
            "--force-new-cluster",
            "--no-successor",
            "--yes",
            server.flag,
        )
        self._start_new_cluster(server, before)

    def _start_new_cluster(self, server, before):
        self._server, self._lease_id, self._mark = server, None, None
        server.start()
        self._check_leases_ended(before)

    def _check_leases_ended(self, before):
        after = self.state()
        compare(after, without_leases(before) | {"running": []})
        known = {job[0] for jobs in after["queue"] for job in jobs}
        if not any(job[-1] for job in before["running"]):  # a key can hide a job from the lists
            check_same("lost jobs", {job[0] for job in before["running"]} - known, set())

    def copy(self, before):
        self._copy(before, self._export(url=self.url))

    def copy_backup(self, before):
        self._copy(before, self._export("--backup", self._backup(url=self.url)))

    def _copy(self, before, file):
        other = self._new_server()
        other.start()
        wanted = without_versions(without_leases(before)) | {"expiring": before["expiring"]}
        for _ in range(2):  # a repeated import duplicates nothing
            command("import", file, url=other.url)
            after = self.state(other.url)
            compare(after | without_versions(after), wanted)
        other.stop()

    def _record_raw_codecs(self):
        """Without a record, commands guess the codec, and refuse an import that has another."""
        for kind, form in self._setup.forms.items():
            if form == "bytes":
                cli(["codec", "--", kind + self._setup.suffix, "bytes"], None, url=self.url)

    def mark(self, before):
        """Remember this state, for a later journey that returns to it."""
        self._record_raw_codecs()
        with folkmoot.sync.open(self.url, config=PATIENT) as cluster:
            index = cluster.value("mark").set(0)
        self._mark = before, ("--data", self._server.directory, "--before", index + 1)

    def restore_past(self, _):
        if self._mark:
            (past, flags), other = self._mark, self._new_server()
            file = self._backup(*flags)
            command(
                "snapshot",
                "restore",
                "--no-successor",
                file,
                "--data-dir",
                other.directory,
                other.flag,
            )
            other.start()
            compare(self.state(other.url), without_leases(past))
            other.stop()

    def import_missing(self, before):
        self._import_past(before, "--missing", _with_missing)

    def import_replace(self, before):
        self._import_past(before, "--replace", _replaced)

    def _import_past(self, before, flag, merge):
        if self._mark:
            file = self._export(*self._mark[1])
            self._record_raw_codecs()
            command("import", file, flag, url=self.url)
            records = [json.loads(line) for line in file.read_bytes().splitlines()]
            names = {one.get("resource") for one in records}
            past, wanted = without_versions(without_leases(self._mark[0])), without_versions(before)
            for kind in EXPORTED:
                if kind + self._setup.suffix in names:
                    wanted[kind] = merge(kind, past[kind], wanted[kind])
            compare(without_versions(self.state()), wanted)


def _with_missing(kind, past, present):
    if kind in KEYED:
        return past | present
    is_start = kind == "list" and exact(present) == exact(past[: len(present)])
    return past if is_start or not present else present


def _replaced(kind, past, present):
    """Owned entries remain, and so do their ancestors in a tree."""
    if kind not in KEYED:
        return past
    owned = [key for key in present if OWNED in key]

    def remains(key):
        return key in owned or (kind == "tree" and any(one.startswith(f"{key}/") for one in owned))

    return {key: one for key, one in present.items() if remains(key)} | past


def run(setup, steps, counts):
    with ExitStack() as stack:
        stack.enter_context(mock.patch.object(lifecycle, "ALONE_S", 0))  # no earlier cluster
        store = Store(stack, setup, is_shared="grow" in steps)
        for is_write, group in itertools.groupby(steps, lambda step: isinstance(step, Write)):
            if is_write:
                store.write(writes := [*group])
                counts["writes"] += len(writes)
                continue
            for journey in group:
                try:
                    getattr(store, journey)(store.state())
                except (AssertionError, folkmoot.FolkmootError) as error:
                    raise AssertionError(f"{journey}: {error}") from error
                counts[journey] += 1
