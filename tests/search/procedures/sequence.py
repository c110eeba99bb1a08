"""The procedures. A seed fixes their order, members and kill points, but not the timing.

Each takes the three hosts, with the one that it concerns first. After each, all servers restart
from their unchanged files, and the application compares the cluster with the model.
"""

import itertools
import json
import os
import re
import signal
import subprocess
from collections import Counter
from contextlib import ExitStack, chdir, suppress
from pathlib import Path
from random import Random
from unittest import mock

from tests.search.procedures.application import PLAINTEXT, Application, Model
from tests.search.procedures.hosts import HOSTS, Hosts, command
from tests.support.cli.member_files import printed
from tests.support.cli.runner import cli
from tests.support.polling import wait_until

KEYRING = "FOLKMOOT_STORAGE_KEYRING"
RESTORES = "restore", "restore_shared"
ON_ANY_STORE = *RESTORES, "back_up", "change_key", "undo_clear", "undo_prefix"
ON_A_CLUSTER = "recover", "recover_twice", "replace", "shrink"
OPENINGS = [*itertools.product((*ON_A_CLUSTER, *RESTORES), HOSTS)]
"""Consecutive seeds begin with these in turn, so that they cover each choice of member."""


def run(seed, steps, root, report=print):
    """Run one sequence in an empty directory, and return how often each event occurred."""
    with chdir(root), mock.patch.dict(os.environ), ExitStack() as stack:
        sequence = Sequence(Random(seed), Hosts(root))
        stack.callback(sequence.hosts.stop)
        stack.callback(sequence.stop_application)
        sequence.start_all()
        sequence.verify()
        sequence.back_up()
        sequence.verify()
        for step in range(steps):
            name, host = sequence.choose() if step else OPENINGS[seed % len(OPENINGS)]
            others = sequence.random.sample([one for one in HOSTS if one != host], 2)
            report(f"seed {seed}: {name} on host {host}, then {others}")
            getattr(sequence, name)(host, *others)
            sequence.verify()
            sequence.restart_all()
            sequence.verify()
            sequence.tally[name] += 1
        return sequence.tally


class Sequence:
    def __init__(self, random, hosts):
        self.random, self.hosts = random, hosts
        self.model, self.backups, self.tally = Model(), [], Counter()
        self.application = None
        self.shared_host = None
        """The host whose directory is the shared store, or None while there is a cluster."""

    @property
    def url(self):
        host = self.shared_host
        return f"shared://{self.hosts.data[host]}" if host else self.hosts.url

    def choose(self):
        names = (*ON_ANY_STORE, *(["grow"] * 4 if self.shared_host else ON_A_CLUSTER))
        return self.random.choice(names), self.shared_host or self.random.choice(HOSTS)

    def verify(self, **options):
        self.application = self.application or Application(self.url, self.model)
        self.application.verify(self.random, **options)

    def stop_application(self):
        if self.application:
            self.application.close()
        self.application = None

    def fm(self, *arguments):
        return cli(["--timeout", 60, *arguments], url=self.url).text

    def interrupted(self, *arguments, before_retry=lambda: None):
        """Kill a command at a random point. Unless it had finished by then, run it again."""
        line = command(["--url", self.url, "--timeout", 60, *arguments], self.random.randint(1, 30))
        done = subprocess.run(line, stdin=subprocess.DEVNULL, capture_output=True, text=True)
        if done.returncode == 0:
            return done.stdout + done.stderr
        assert done.returncode == -signal.SIGKILL, done
        self.tally["commands killed"] += 1
        before_retry()
        return self.fm(*arguments)

    def serve(self, host, arguments):
        """Start a server, sometimes after a start that is killed."""
        hosts = self.hosts
        if self.random.random() < 0.4:
            hosts.launch(host, arguments, kill_at=self.random.randint(1, 20))
            hosts.has_started(host)
            hosts.stop(host)
            self.tally["starts killed"] += 1
        hosts.launch(host, arguments)
        assert hosts.has_started(host), f"host {host} does not start: {hosts.log(host)[-600:]}"

    def start_all(self):
        for host in HOSTS:
            self.hosts.launch(host, self.hosts.service(host))
        self.hosts.wait_healthy()

    def restart_all(self):
        if self.shared_host:
            self.stop_application()
        else:
            self.hosts.stop(how=self.random.choice([signal.SIGKILL] * 3 + [signal.SIGTERM]))
            self.start_all()

    def join(self, joining, options):
        for host in joining:
            self.hosts.move_aside(host)
            self.serve(host, [*self.hosts.service(host), *options])
            self.hosts.wait_healthy()

    # -- backups -----------------------------------------------------------------------------------

    def back_up(self, *_):
        file = f"{len(self.backups)}.fm"
        self.backups.append((file, self.model.checkpoint()))
        self.interrupted("snapshot", "save", file, "--force")

    def _begin_restore(self, host):
        """Stop everything, and return the command for a random backup and its --after option."""
        self.stop_application()
        self.hosts.stop()
        file, checkpoint = self.random.choice(self.backups)
        self.model.return_to(checkpoint)
        old = {one: self.hosts.move_aside(one) for one in HOSTS}
        keys = ["--decrypt-with", "all.keys"] if KEYRING in os.environ else []
        return ["snapshot", "restore", file, *keys], ["--after", old[host]]

    def _restore_on(self, host, *arguments):
        return self.interrupted(*arguments, before_retry=lambda: self.hosts.move_aside(host))

    def restore(self, host, *others):
        line, after = self._begin_restore(host)
        self.shared_host, config = None, self.hosts.config
        output = self._restore_on(host, *line, *after, "--config", config[host])
        for other in others:
            self.fm(*line, *printed(output, "other members with: "), "--config", config[other])
        self.start_all()

    def restore_shared(self, host, *_):
        line, after = self._begin_restore(host)
        self.shared_host = host
        self._restore_on(host, *line, *after, "--embedded", "--data-dir", self.hosts.data[host])

    # -- members -----------------------------------------------------------------------------------

    def grow(self, host, *others):
        hosts = self.hosts
        self.stop_application()
        self.shared_host = None
        self.serve(
            host, ["server", "--data-dir", hosts.data[host], "--address", hosts.address[host]]
        )
        self.join(others, ["--join", hosts.client[host]])

    def shrink(self, host, *_):
        self.stop_application()
        for member in self.hosts.status()["members"]:
            if member["client_address"] != self.hosts.client[host]:
                self.fm("member", "remove", member["node_id"])
        self.hosts.stop(how=signal.SIGTERM)
        self.shared_host = host

    def replace(self, host, other, _):
        self.hosts.stop(host)
        self.join([host], ["--join", self.hosts.client[other]])

    def _replicated_checkpoint(self):
        """Return a state of the model that every member has stored."""
        checkpoint = self.model.checkpoint()
        index = self.application.cluster.map("versions").set("key", 2)
        for data in self.hosts.data.values():
            wait_until(lambda data=data: _last_index(data) >= index, interval_s=0.1)
        return checkpoint

    def _recover_on(self, host, checkpoint, *more):
        """Recover and start one member, and return the options with which the others join."""
        hosts = self.hosts
        hosts.stop()
        self.model.return_to(checkpoint)
        where = hosts.data[host], "--address", hosts.address[host], "--config", hosts.config[host]
        output = self.interrupted("recover", *where, "--force-new-cluster", "--yes", *more)
        assert not [*hosts.data[host].parent.glob("*.partial*")], "a working copy remains"
        self.serve(host, printed(output, "start it: folkmoot "))
        self.verify(is_new_cluster=True)
        return printed(output, "usual options and: ")

    def recover(self, host, *others):
        """The survivor has missed writes, and a lost member comes back afterwards."""
        hosts, checkpoint = self.hosts, self._replicated_checkpoint()
        hosts.stop(host)
        self.verify()
        options = self._recover_on(host, checkpoint, "--no-successor")
        hosts.launch(others[0], hosts.service(others[0]))
        assert hosts.processes[others[0]].wait(60) == 73, hosts.log(others[0])
        self.join(others, options)

    def recover_twice(self, host, first, other):
        """After the first recovery has served clients, the operator chooses another survivor."""
        checkpoint = self._replicated_checkpoint()
        self._recover_on(first, checkpoint, "--no-successor")
        self.stop_application()
        options = self._recover_on(host, checkpoint, "--after", self.hosts.data[first])
        self.join([first, other], options)

    # -- data --------------------------------------------------------------------------------------

    def change_key(self, host, *_):
        keyring, archive = Path("cluster.keys").absolute(), Path("all.keys")
        self.fm("keyring", "rotate" if keyring.exists() else "init", keyring)
        os.environ[KEYRING] = str(keyring)
        self.restart_all()
        self.verify()
        self.fm("keyring", "status", keyring, "--wait")
        newest = keyring.read_text().splitlines(keepends=True)[-1]
        archive.touch(0o600)
        archive.write_text(archive.read_text() + newest)
        keyring.write_text(newest)
        for path in filter(Path.is_file, self.hosts.data[host].rglob("*")):
            with suppress(FileNotFoundError):
                assert PLAINTEXT.encode() not in path.read_bytes(), f"{path} has plaintext"

    def undo_clear(self, host, *_):
        self.fm("clear", "watched")
        index = re.findall(r"\(index (\d+)\)", self.fm("explain", "watched"))[-1]
        self._undo(host, ["export", "watched", "--before", index])

    def undo_prefix(self, host, *_):
        self.stop_application()  # a resource that is in use would not be deleted
        output = self.fm("resource", "delete", "--prefix", "old/", "--yes")
        self._undo(host, printed(output, "start with `")[1:])

    def _undo(self, host, export):
        if self.random.random() < 0.5:
            self.fm("snapshot", "save", "precaution.fm", "--force")
        self.interrupted(*export, "--data", self.hosts.data[host], "-o", "undo.jsonl")
        self.interrupted("import", "undo.jsonl", "--missing")


def _last_index(directory):
    return json.loads(cli(["log", "inspect", directory, "--json"], None).out)["log_last_index"]
