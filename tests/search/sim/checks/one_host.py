"""Checks for a `shared://` server, which answers some lock commands before syncing them to disk.

No client may be able to observe that a crash has lost such a command.
"""

from __future__ import annotations

import attrs

from folkmoot.core.protocol.batch import Kind
from folkmoot.core.protocol.codec import pack
from folkmoot.server.storage import log_store
from tests.search.sim.checks import Checker
from tests.search.sim.checks.compaction import PastIsWhole
from tests.search.sim.checks.ownership import BelieversExclude
from tests.search.sim.checks.sessions import NeverMalformed


@attrs.define(eq=False, slots=False)
class TailDiesWithItsClients(Checker):
    rule = "an unsynced batch changes nothing that outlives the clients with a receipt"
    before: dict | None = None
    settings: dict = attrs.field(factory=dict)
    tokens: dict = attrs.field(factory=dict)
    began_ms: int = 0
    has_loss: bool = False

    def booted(self, member, batches):
        self.before, store = None, member.disk.store
        record_applied = store.record_applied

        def checked(record, *, durably):
            if record.last_index > store.durable_index:
                self.fail("the record of applied entries includes the tail")
            record_applied(record, durably=durably)

        store.record_applied = checked

    def written(self, member, write):
        if not member.disk.is_busy:
            self.before = self._lasting(member.multiplexer)
            resources = member.multiplexer.directory.resources.values()
            self.settings = {one.id: _settings(one) for one in resources}
            self.tokens = {one.id: one.machine.stays_until for one in resources}
            if member.disk.store.durable_index == member.multiplexer.index:
                self.began_ms = write.batches[0].log_time

    def applied(self, member, batch, applied):
        self.has_loss = bool(applied.ended or applied.resyncs or applied.failed)

    def turned(self, member):
        state, store = member.multiplexer, member.disk.store
        before, self.before = self.before, None
        self.world.trace.count("batches synced after a loss", before is not None and self.has_loss)
        if before is None or state.index <= store.durable_index:
            return
        if changed := before.items() ^ self._lasting(state).items():
            self.fail(f"entry {state.index} has changed {min(changed)[0]}")
        for one in state.directory.resources.values():
            if one.id in self.settings and self.settings[one.id] != _settings(one):
                self.fail(f"entry {state.index} has changed the settings of {one.name}")
            token, skipped_to = (
                one.machine.stays_until,
                store.durable_index + log_store.SKIPPED_INDEXES,
            )
            if token != self.tokens.get(one.id) and token > skipped_to:
                self.fail(f"token {token} of {one.name} would be issued again after a power cut")
        if self.has_loss:
            self.fail(f"entry {state.index} has cost a session or its events")
        if self.world.level < 6:
            self.fail("the previous release could open this log")
        if state.time - self.began_ms > 1000:
            self.fail(f"the tail is {state.time - self.began_ms} ms old")

    def _lasting(self, state):
        old = [one for one in state.sessions if one.client_name[:2] == self.world.old_client]
        owners = {one.id for one in (*old, *state.sessions.leases)}
        found = {f"session {one.id}": one.sequence for one in old}
        for one in state.directory.resources.values():
            is_ahead = one.machine.stays_until > state.index + 1024
            is_lock = one.type_name == "semaphore" or (one.type_name == "lock" and not one.config)
            if not is_lock or owners.intersection(one.sessions) or is_ahead:
                found[one.name] = pack(one.machine.snapshot())
        return found


def _settings(resource):
    permits = resource.machine.folkmoot_config() if resource.type_name == "semaphore" else None
    return dict(resource.config), permits


@attrs.define(eq=False, slots=False)
class NothingSeenIsLost(Checker):
    rule = "a server starts only with all data and all answers to running clients, and then does"
    answered_to: dict = attrs.field(factory=dict)
    data_index: int = 0
    applied_index: int = 0
    has_tail: bool = False

    def applied(self, member, batch, applied):
        self.applied_index = max(self.applied_index, batch.last_index)
        self.has_tail = batch.last_index > member.disk.store.durable_index

    def answered(self, client, call):
        if call.error is None:
            self.answered_to[client] = call.index
            if call.target.type_name in ("map", "counter", "topic", "election"):
                self.data_index = max(self.data_index, call.index)

    def event(self, client, event):
        self.answered_to[client] = max(self.answered_to.get(client, 0), event.index)

    def recovered(self, last_index):
        if last_index < self.data_index:
            self.fail(f"the data of entry {self.data_index} is lost")
        for client, index in self.answered_to.items():
            if client.is_alive and index > last_index:
                self.fail(f"{client.name} has seen entry {index}; the log ends at {last_index}")
        outcome = "tails lost" if last_index < self.applied_index else "tails recovered"
        self.world.trace.count(outcome, self.has_tail)

    def refused(self, last_index):
        self.world.trace.count("starts refused")
        if not self.world.trace.counts["write-backs failed"]:
            self.fail(f"a sound disk was refused at entry {last_index}")


@attrs.define(eq=False, slots=False)
class NumbersAreNeverReused(Checker):
    rule = "a new entry's index is above all indexes and tokens of earlier servers"
    known: set = attrs.field(factory=set)
    highest: int = 0
    floor: int = 0

    def booted(self, member, batches):
        self.floor = self.highest

    def granted(self, client, target, token):
        self.highest = max(self.highest, token)

    def applied(self, member, batch, applied):
        first = batch.groups[0]
        is_skip = first.kind == Kind.TICK and first.count > 1 and not applied.dirty
        if batch.data not in self.known and not is_skip and batch.first_index <= self.floor:
            self.fail(f"index {batch.first_index} is used after {self.floor}")
        self.known.add(batch.data)
        self.highest = max(self.highest, batch.last_index)


CHECKERS = [
    TailDiesWithItsClients,
    NothingSeenIsLost,
    NumbersAreNeverReused,
    BelieversExclude,
    NeverMalformed,
    PastIsWhole,
]
