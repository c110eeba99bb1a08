"""The processes that use a recipe, and the files through which a test observes and steers them."""

import json
import os
import signal
import sys
import time
from functools import partialmethod
from pathlib import Path

import folkmoot.sync
from tests.support import recipes


class Journal:
    """A record of events outside the cluster, and a gate at which all work waits until it opens."""

    def __init__(self, directory):
        self.path, self.gate = Path(directory, "journal"), Path(directory, "gate")
        self.path.touch()

    def add(self, event, value=None):
        with self.path.open("a") as file:
            file.write(json.dumps([os.getpid(), event, value]) + "\n")

    def entries(self):
        return [json.loads(line) for line in self.path.read_text().split("\n")[:-1]]

    def values(self, event, process=None):
        return [
            value
            for pid, kind, value in self.entries()
            if kind == event and (process is None or pid == process.pid)
        ]


class Roles:
    """Each public method is the main function of a process."""

    def __init__(self, recipe, journal):
        self.recipe, self.journal = recipe, journal

    def value_worker(self):
        jobs = self.recipe.cluster.queue("renders")
        self._serve(jobs.worker(lambda job: self._compute(job.value)))

    def batch_worker(self, grace=15):
        def perform(batch):
            self._perform([job.value for job in batch], batch[0])

        folkmoot.sync.Queue.worker = partialmethod(folkmoot.sync.Queue.worker, grace=grace)
        self._serve(self.recipe.make_worker(perform, size=10))

    def result_waiter(self, job_id):
        self.journal.add("ready")
        self.journal.add("got", self.recipe.cluster.queue("renders").result(job_id))

    def cache_reader(self, key):
        self.journal.add("ready")
        cache = self.recipe.cluster.map("computed")
        self.journal.add("got", cache.get_or_compute(key, lambda: self._compute(key)))

    def subscriber(self, pattern):
        def on_event(event):
            self.journal.add("got", event["data"])

        with self.recipe.subscribe(pattern, on_event, lambda: self.journal.add("got", "gap")):
            self.journal.add("ready")
            while True:
                time.sleep(0.05)

    def _serve(self, worker):
        with worker:
            self.journal.add("ready")
            worker.wait()

    def _compute(self, value):
        self.journal.add("start", value)
        while not self.journal.gate.exists():
            time.sleep(0.01)
        return os.getpid()

    def _perform(self, value, job):
        """Record the job as done only if its fenced write succeeds."""
        self.journal.add("start", value)
        while not self.journal.gate.exists():
            if job.lost.wait(0.01):
                return
        self.recipe.cluster.counter("effects").add(fence=job)
        self.journal.add("done", value)


def main(directory, heading, url, changes, role, arguments):
    journal = Journal(directory)

    def exit_normally(*_):
        journal.add("terminated")
        sys.exit()

    signal.signal(signal.SIGTERM, exit_normally)
    recipe = recipes.load(heading, url, changes)
    recipe.cluster.wait_ready()
    getattr(Roles(recipe, journal), role)(*arguments)


if __name__ == "__main__":
    main(*json.loads(sys.argv[1]))
