"""The differential test of the replicated state: four servers must agree on one random log.

- The original applies the whole log, and never restarts.
- One is restored from snapshots in the model of the store (`snapshot_twin.py`).
- One restarts from the files that the real compaction wrote (`compacted_log.py`).
- One never sees the rejected transactions (`without_rejections.py`).

Each run also counts what occurred in it, judging by results and state rather than by what was sent.
"""

import re
from collections import Counter
from collections.abc import Iterator, Set
from typing import Any

from folkmoot.core.protocol.batch import Group, decode_batch
from folkmoot.core.protocol.client_frames import DIRECTORY
from folkmoot.core.protocol.lease_scope import acts_for_lease
from folkmoot.core.protocol.levels import PROGRAM
from folkmoot.core.state.multiplexer import Multiplexer
from tests.support.core.compacted_log import CompactedLog
from tests.support.core.feature_histories import IDENTITIES, Command, FeatureHistory
from tests.support.core.histories import LIMITS, REGISTRY, Server, Then
from tests.support.core.snapshot_twin import SnapshotTwin
from tests.support.core.without_rejections import (
    Outcome,
    Transaction,
    WithoutRejections,
    frames_of,
    outcomes_of,
    transactions_of,
)
from tests.support.search_command import search_command

BATCHES = 60
"""The length of each log."""


class ComparedHistory(FeatureHistory):
    """One seed's log, compared on all four servers. `seen` counts what has occurred."""

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self.seen = Counter[str]()
        self.from_model = Server(Multiplexer(REGISTRY, LIMITS), SnapshotTwin())
        self.from_files = Server(Multiplexer(REGISTRY, LIMITS), CompactedLog())
        self.servers += [self.from_model, self.from_files]
        self.without_rejections = WithoutRejections(self.mux, self.seen)
        self._features: dict[int, list[str]] = {}
        """The result of `features_in` after each batch, by the batch's last index."""

    def apply(self, groups: list[Group]) -> None:
        processes = set(self.mux.sessions.witnessed)
        super().apply(groups)
        then = self.thens[-1]
        assert not then.applied.failed, f"a machine failed: {then.applied.failed}"
        self.without_rejections.follow(then)
        expected = derived_state(self.mux)
        for server in self.servers[1:]:
            assert derived_state(server.mux) == expected, f"other totals at {self.mux.index}"
        self.seen.update(occurrences(self.mux, then, processes))
        self._features[self.mux.index] = [*features_in(self.mux)]

    def restart(self, server: Server) -> None:
        """Restart `from_files` from its own snapshot, or `from_model` from any other."""
        if server is self.from_files:
            origin = "the files"
            server.mux = self.restored_from(server.snapshot.reopen())
        else:
            origin = "the model"
            self.from_model.mux = self.restored_from(server.source())
            self.from_model.snapshot = server.snapshot.copy()
        features = self._features[server.snapshot.index]
        self.seen.update(f"restore from {origin} {feature}" for feature in features)


def compare(seed: int) -> Counter[str]:
    """Run one seed's log on all four servers, and return what occurred in it."""
    history = ComparedHistory(seed)
    try:
        history.run(BATCHES)
    except Exception as error:
        command = search_command("differential", "--first", seed, "--seeds", 1)
        error.add_note(f"Repeat it: {command}")
        raise
    return history.seen


def derived_state(mux: Multiplexer) -> list[Any]:
    """Return readable totals and indexes that a restore must rebuild, as no snapshot has them."""
    return [
        [mux.directory.quotas.usage_of(identity) for identity in IDENTITIES],
        mux.query(0, [DIRECTORY, "list_leases", [0]]),
        sorted(mux.sessions.witnessed),
    ]


def features_in(mux: Multiplexer) -> Iterator[str]:
    """Describe the features that a snapshot of this state has to preserve."""
    sessions = mux.sessions
    yield f"at level {mux.levels[PROGRAM]}"
    features = {
        "with a lease that has a resource open": any(lease.opened for lease in sessions.leases),
        "with an offer": any(session.heir for session in sessions),
        "with a process session": sessions.witnessed,
        "with a provisional claim": any(session.awaited for session in sessions),
        "with a watch for silence": any(session.perishable for session in sessions),
        "with a quota": sessions.policy.quotas,
        "with a placeholder": any(one.is_placeholder for one in mux.directory.resources.values()),
    }
    yield from (name for name, is_present in features.items() if is_present)


def occurrences(mux: Multiplexer, then: Then, processes: Set[int]) -> Iterator[str]:
    """Describe what the batch that `mux` has just applied did.

    `processes` has the IDs of the process sessions from before the batch.
    """
    batch, outcomes = decode_batch(then.data), outcomes_of(then.applied)
    for transaction in transactions_of(batch, outcomes):
        yield from _transaction_occurrences(transaction)
    for first, _, commands in frames_of(batch):
        for index, command in enumerate(commands, first):
            if index in outcomes:
                yield from _command_occurrences(command, outcomes[index])
    for resource in mux.directory.resources.values():
        for _, index, what, *_ in mux.explain(resource.name)["happenings"]:
            if what == "handed over" and index >= batch.first_index:
                yield "handover of a grant"
    yield from (f"lease {ended.reason}" for ended in then.applied.leases_ended)
    for ended in then.applied.ended:
        if ended.session_id in processes and ended.reason == "expired":
            yield "process exited"
    for opened in then.applied.opened:
        if opened.refused:
            yield from _quota_refusals(opened.refused[1])


def _transaction_occurrences(transaction: Transaction) -> Iterator[str]:
    commands, rejected_at = transaction.operations, transaction.rejected_at
    fate = "committed" if rejected_at is None else "rejected"
    tried = commands if rejected_at is None else commands[: rejected_at + 1]
    yield f"transaction {fate}"
    if len({str(command[0]) for command in tried}) < len(tried):
        yield f"transaction {fate} with several commands for one resource"
    if any(map(acts_for_lease, tried)):
        yield f"transaction {fate} with a command for a lease"
    if rejected_at:
        yield "transaction rejected after an accepted command"


def _command_occurrences(command: Command, outcome: Outcome) -> Iterator[str]:
    reference, name = command[:2]
    if outcome.error is not None:
        yield from _quota_refusals(outcome.error)
    elif reference != DIRECTORY:
        yield "command for a lease" if acts_for_lease(command) else "command for a session"
    elif name == "take_over" and outcome.value:
        yield "handover"
    elif name in ("open_lease", "renew_lease", "confirm_grant"):
        yield name


def _quota_refusals(message: str) -> Iterator[str]:
    if found := re.search(r"reached its quota of \d+ (\w+)", message):
        yield f"refusal by the {found[1]} quota"
