"""A client that runs through the procedures, and the model that its cluster must match."""

import copy
import itertools
import threading
from contextlib import ExitStack, suppress

import folkmoot
import folkmoot.sync
from tests.support.polling import wait_until

MAPS = "watched", "old/a", "old/b"
PLAINTEXT = "plain-text-marker"
CONFIG = folkmoot.ClientConfig(session_timeout_s=60, operation_timeout_s=60)


class Model:
    def __init__(self):
        self.maps = {name: {} for name in MAPS}
        self.acknowledged = set()
        """The keys that the background writer has stored."""
        self.highest = {}
        """The highest number of each kind that was ever issued. No procedure may lower it."""
        self.serial = itertools.count()

    def checkpoint(self):
        return copy.deepcopy(self.maps), set(self.acknowledged)

    def return_to(self, checkpoint):
        self.maps, self.acknowledged = copy.deepcopy(checkpoint)

    def issued(self, kind, number):
        assert number > self.highest.get(kind, 0), f"{kind} {number} follows {self.highest[kind]}"
        self.highest[kind] = number


def eventually(condition):
    def attempt():
        with suppress(folkmoot.FolkmootError):
            return condition()

    return wait_until(attempt, 90, interval_s=0.05)


class Application:
    """Holds a lock and a leased lock, and runs a watch, a view, a cursor, a worker and a writer."""

    def __init__(self, url, model):
        self.url, self.model = url, model
        self.mirror, self.messages, self.jobs, self.grants = {}, set(), set(), {}
        self.stopping = threading.Event()
        self.threads = [threading.Thread(target=one) for one in (self._consume, self._write)]
        with ExitStack() as stack:
            self.cluster = cluster = stack.enter_context(folkmoot.sync.open(url, config=CONFIG))
            self.watch = cluster.map("watched").on_change(self._follow, initial=True)
            self.view = cluster.map("watched").cached()
            stack.enter_context(cluster.queue("jobs").worker(lambda job: self.jobs.add(job.value)))
            self.stack = stack.pop_all()
        for thread in self.threads:
            thread.start()

    def close(self):
        self.stopping.set()
        self.stack.close()
        for thread in self.threads:
            thread.join()

    def _follow(self, change):
        if isinstance(change, folkmoot.Resync):
            self.mirror = dict(change.snapshot)
        elif isinstance(change, folkmoot.Changed):
            self.mirror[change.key] = change.value
        else:
            self.mirror.pop(change.key, None)

    def _consume(self):
        while not self.stopping.wait(0.1):
            with (
                suppress(folkmoot.FolkmootError),
                self.cluster.topic("news").cursor("reader", since=0) as messages,
            ):
                for one in messages:
                    if not isinstance(one, folkmoot.Resync):
                        self.messages.add(one.value)

    def _write(self):
        while not self.stopping.wait(0.1):
            # A late acknowledgement of a lost cluster must not reach the model of the new one.
            key, acknowledged = str(next(self.model.serial)), self.model.acknowledged
            with suppress(folkmoot.FolkmootError):
                self.cluster.map("writes").set(key, 1)
                acknowledged.add(key)

    def verify(self, random, *, is_new_cluster=False):
        """Compare the cluster with the model, and then change both."""
        cluster, model = self.cluster, self.model
        eventually(lambda: cluster.map("versions").set("key", 0))  # the session may be new
        acknowledged = set(model.acknowledged)
        assert not (lost := acknowledged - set(cluster.map("writes").keys())), f"lost {lost}"
        found = {name: dict(cluster.map(name).items()) for name in MAPS}
        assert found == model.maps, f"the data is {found}, not {model.maps}"
        tag = f"{PLAINTEXT} {next(model.serial)}"
        self._check_grants(tag, is_new_cluster)
        for name in MAPS:
            changes = {f"key {random.randrange(30)}": tag for _ in range(3)}
            cluster.map(name).set_many(changes)
            model.maps[name].update(changes)
        for _ in range(10):
            with cluster.lock("fenced") as held:
                model.issued("token", held.token)
            for number in cluster.id_generator("ids").block(10):
                model.issued("ID", number)
        model.issued("version", cluster.map("versions").set("key", 1))
        model.issued("job ID", cluster.queue("jobs").put(tag))
        model.issued("revision", cluster.topic("news").publish(tag))
        eventually(lambda: self.mirror == model.maps["watched"])
        eventually(lambda: dict(self.view) == model.maps["watched"])
        eventually(lambda: tag in self.messages)
        eventually(lambda: tag in self.jobs)

    def _check_grants(self, tag, is_new_cluster):
        """Grants end with their cluster, and exclude other clients until then."""
        if is_new_cluster:
            eventually(lambda: not any(grant.held for grant in self.grants.values()))
            self.grants = {}
        if not self.grants:
            self.grants["held"] = self.cluster.lock("held").acquire(timeout=90)
            self.grants[tag] = self.cluster.lock(tag).acquire(lease=self.cluster.lease(ttl=3600))
        with folkmoot.sync.open(self.url, config=CONFIG) as other:
            for name, grant in self.grants.items():
                assert grant.held, f"{name!r} was lost"
                with suppress(folkmoot.LockTimeout), other.lock(name).hold(timeout=0):
                    raise AssertionError(f"{name!r} has two holders")
