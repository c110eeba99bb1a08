"""Find and store the seeds that expose each planted bug.

A change to the product changes what a seed does, so stored seeds go stale. The tests then search
for another seed, which takes longer. This program replaces the stale ones.
"""

from __future__ import annotations

import argparse
import itertools
import json
import sys
from collections import Counter
from collections.abc import Mapping, Sequence
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from pathlib import Path

import attrs

from tests.search.planted import planted
from tests.search.sim import scripts
from tests.search.sim.checks.catalogue import CAUSES
from tests.search.sim.options import Options
from tests.search.sim.simulation import Failure, Script, Simulation

STORED = Path(__file__).with_name("seeds.json")
KEPT = 3
"""The number of seeds to store for each bug."""
SEARCH = 100
"""The number of seeds to try for each bug."""

BY_SEED = {
    "vote_not_persisted": "PersistBeforeSpeaking",
    "vote_spoken_before_it_is_durable": "PersistBeforeSpeaking",
    "acknowledged_before_fsync": "AcknowledgedIsDurable",
    "own_match_before_own_fsync": "CommittedIsDurable",
    "old_term_committed_by_counting": "CommitRule",
    "truncates_always": "",
    "no_up_to_date_check": "LeaderCompleteness",
    "commit_up_to_the_own_last_index": "",
    "applied_beyond_the_own_disk": "AppliedIsDurable",
    "durable_mark_kept_over_a_cut": "",
    "votes_counted_without_term_and_kind": "",
    "lease_while_the_own_disk_lags": "ReadsSeeTheirPast",
    "hard_state_never_written": "",
    "log_never_synced": "Ledger",
    "commands_not_deduplicated": "ExactlyOnce",
    "results_not_kept": "has no answer yet",
    "retries_answered_with_null": "ExactlyOnce",
    "unknown_called_not_applied": "RefusedMeansNever",
    "silence_counts_through_elections": "SilentWhenExpired",
    "sessions_never_expire": "Liveness",
    "local_deadline_from_receipt": "",
    "events_delivered_again": "EventsOnceInOrder",
    "missed_events_told_before_answers": "EventsOnceInOrder",
    "missed_events_not_sent_again": "",
    "events_forgotten_at_once": "",
    "replicas_publish_differently": "SameAnswers",
    "waiters_outlive_their_session": "",
    "tokens_do_not_rise": "OneHolder",
    "lock_granted_to_whoever_asks": "OneHolder",
    "sequential_reads_do_not_wait": "ReadsSeeTheirPast",
    "leader_needs_no_lease": "ReadsSeeTheirPast",
    "lease_ignores_clock_drift": "LeasesArePromised",
    "read_joins_a_round_under_way": "ReadsAreConfirmed",
    "loop_spins_without_a_leader": "messages beget messages",
    "frozen_one_batch_late": "",
    "frozen_as_it_is_by_then": "OneDigest",
    "ledger_kept_over_a_freeze": "",
    "changes_of_sessions_not_noted": "OneDigest",
    "answers_not_restored": "OneDigest",
    "events_not_restored": "OneDigest",
    "deadlines_of_items_not_restored": "OneDigest",
    "deadlines_left_out": "OneDigest",
    "judged_by_what_was_superseded_later": "",
    "parts_never_die": "",
    "trimmed_whether_compacted_or_not": "",
    "trimmed_beyond_the_snapshot": "",
    "log_never_given_up": "Liveness",
    "dead_weight_is_never_dropped": "DiskBounded",
    "replaced_files_stay": "OnlyWhatIsListed",
    "files_that_were_read_stay": "OnlyWhatIsListed",
    "files_of_the_old_snapshot_stay": "OnlyWhatIsListed",
    "files_that_are_read_are_removed": "",
    "installed_before_its_files_are_durable": "",
    "installed_before_its_names_are_durable": "",
    "snapshot_not_known_to_be_committed": "",
    "followers_left_where_the_log_is_gone": "InvariantsHold",
    "files_of_another_leader_taken_for_these": "",
    "install_durable_at_once": "",
    "gone_over_before_it_is_durable": "",
    "mended_machines_called_where_the_old_ones_failed": "",
    "events_of_a_failed_entry_stay": "",
    "circles_not_seen": "NoCircles",
    "whoever_holds_something_is_refused": "NoCircles",
    "choices_forgotten": "OneOfSeveral",
    "refusals_beside_others_passed_over": "",
    "links_never_probed": "CommitsSoon",
    "client_stays_with_a_silent_server": "ServedSoon",
}
"""Bug -> text that the failure message must contain. An empty text accepts any failure."""

BY_CHANGES_OF_MEMBERS = {
    "voters_changed_in_one_step": "QuorumsIntersect",
    "change_left_in_the_middle": "Liveness",
    "configuration_in_force_when_committed": "",
    "new_voters_decide_alone": "",
    "old_voters_decide_alone": "",
    "learners_count": "",
    "snapshot_remembers_the_first_members": "",
    "members_forgotten_with_the_log": "",
}
"""Planted bug -> text that its failure must contain, for bugs that need membership changes."""

BY_MIX_UPS = {
    "clusters_not_told_apart": "OnlyMembersSpeak",
    "ids_made_of_the_configuration": "OnlyMembersSpeak",
    "begins_before_all_have_agreed": "",
    "moved_servers_not_written_down": "Liveness",
}
"""Planted bug -> text that its failure must contain, for bugs that need a server with a new
address, an empty disk or another cluster's data.
"""

BY_SMALL_DISKS = {
    "follower_outruns_its_compaction": "LogHasSpace",
}
"""Planted bug -> text that its failure must contain, for bugs that need disks of fixed capacity."""

QUIET = {"clients": 0, "duration_s": 6.0}
COMPACTING = {"compacts": True, "clients": 3, "work_rate": 40, "duration_s": 12.0}
BUSY = {"clients": 6, "burst": 1, "prefer_leader": 0.0, "duration_s": 5.0}
UNREACHED = {"clients": 10, "latency_s": 0.02, "tail": 0.1, "partition_rate": 1.0}
BY_SCRIPT: dict[str, tuple[Script | None, dict[str, float], str]] = {
    "expires_while_a_keep_alive_is_in": (
        None,
        {**UNREACHED, "duration_s": 10.0, "session_timeout_s": 1.5},
        "SilentWhenExpired",
    ),
    "applied_entries_may_fail": (
        None,
        {"replays_first": True, "fault_rate": 5.0, "stop_rate": 1.0, "duration_s": 4.0},
        "AppliedStays",
    ),
    "no_stickiness": (scripts.candidate_beside_a_lease, QUIET, "LeaseExcludesCommits"),
    "no_restart_silence": (scripts.restart_beside_a_lease, QUIET, "LeaseExcludesCommits"),
    "lease_from_receipt_time": (
        scripts.answers_much_later_than_questions,
        QUIET,
        "LeaseExcludesCommits",
    ),
    "read_index_without_a_round": (
        scripts.slow_leader_cut_off,
        {**BUSY, "work_rate": 120, "read_part": 0.5, "clock_spread": 0.5},
        "ReadsSeeTheirPast",
    ),
    "read_before_the_own_term_committed": (
        scripts.leader_whose_first_entry_takes_long,
        {**BUSY, "work_rate": 200, "read_part": 0.5, "session_timeout_s": 6.0, "latency_s": 0.01},
        "ReadsSeeTheirPast",
    ),
    "last_answer_before_the_first": (
        scripts.move_in_the_midst_of_commands,
        {**BUSY, "work_rate": 100, "read_part": 0.1, "session_timeout_s": 1.5, "latency_s": 0.01},
        "NeverMalformed",
    ),
    "compaction_goes_on_over_an_install": (
        scripts.left_behind_while_it_compacts,
        {**COMPACTING, "step_s": 0.1},
        "",
    ),
    "abandoned_changes_dropped": (
        scripts.compactions_that_lack_space,
        {**COMPACTING, "step_s": 0.05, "duration_s": 4.0},
        "",
    ),
    "job_results_lost_beside_a_sync": (
        None,
        {**COMPACTING, "loop_s": 0.01, "duration_s": 4.0},
        "Liveness",
    ),
    "lost_chunks_not_asked_for_again": (
        scripts.left_behind_while_it_compacts,
        {**COMPACTING, "datagrams": True, "drop": 0.2, "block_bytes": 128},
        "Liveness",
    ),
}
"""Bug -> (script or None for random faults, options, text that the failure must contain)."""


def run_of(bug: str, seed: int) -> tuple[Options, Script | None]:
    """Return the options and script of the run that should expose a bug."""
    if bug in BY_SEED:
        return _plain(seed, "nothing"), None
    if bug in BY_CHANGES_OF_MEMBERS:
        return _plain(seed, "members"), None
    if bug in BY_MIX_UPS:
        return _plain(seed, "mix-ups"), None
    if bug in BY_SMALL_DISKS:
        return _plain(seed, "small-disks"), None
    script, fields, _ = BY_SCRIPT[bug]
    return Options(seed=seed, **fields), script  # type: ignore[arg-type]


def _plain(seed: int, changes: str) -> Options:
    """Draw a seed's options, with `encrypts` and `replays_first` off as the stored seeds assume."""
    return attrs.evolve(Options.draw(seed, changes=changes), encrypts=False, replays_first=False)


def is_caught(bug: str, seed: int) -> bool:
    """Return whether the run with the planted bug fails with the expected message."""
    by_seed = BY_SEED | BY_CHANGES_OF_MEMBERS | BY_MIX_UPS | BY_SMALL_DISKS
    said = by_seed[bug] if bug in by_seed else BY_SCRIPT[bug][2]
    options, script = run_of(bug, seed)
    causes = [one for one in CAUSES if one.__name__ == said]
    try:
        with planted(bug):
            Simulation(options, script, causes=causes).judge(tail=1)
    except Failure as failure:
        return said in str(failure)
    return False


def stored() -> dict[str, list[int]]:
    """Bug -> seeds that have shown it."""
    found: dict[str, list[int]] = json.loads(STORED.read_text())
    return found


def hunt(bug: str, known: list[int], *, keep: int, search: int) -> list[int]:
    """Return `known` from the first seed that still exposes the bug.

    If none does, try the seeds below `search`, and return up to `keep` that expose it.
    """
    for position, seed in enumerate(known):
        if is_caught(bug, seed):
            return known[position:]
    found = (seed for seed in range(search) if seed not in known and is_caught(bug, seed))
    return list(itertools.islice(found, keep))


def store(found: Mapping[str, list[int]]) -> None:
    """Write the seeds with one bug on each line, so that changes are easy to review.

    Seeds that many bugs share come first, so that tests can share the control run without a bug.
    """
    shared = Counter(seed for seeds in found.values() for seed in seeds)
    lines = [
        f'  "{bug}": {json.dumps(sorted(seeds, key=lambda seed: (-shared[seed], seed)))}'
        for bug, seeds in found.items()
    ]
    STORED.write_text("{\n" + ",\n".join(lines) + "\n}\n")


def main(argv: Sequence[str]) -> int:
    """Update the seeds of the named bugs, or of all. Return 1 if any bug is left without a seed."""
    parser = argparse.ArgumentParser(prog="python -m tests.search.sim.hunt", description=__doc__)
    parser.add_argument("bugs", nargs="*", metavar="BUG", help="default: all")
    parser.add_argument("--keep", type=int, default=KEPT, help="seeds to find for each stale bug")
    parser.add_argument("--search", type=int, default=SEARCH, help="seeds to try for each")
    parser.add_argument("--jobs", type=int, help="processes (default: one per core)")
    options = parser.parse_args(argv)
    by_bug = stored()
    listed = [*BY_SEED, *BY_CHANGES_OF_MEMBERS, *BY_MIX_UPS, *BY_SMALL_DISKS, *BY_SCRIPT]
    bugs = options.bugs or listed
    if unknown := sorted(set(bugs) - set(listed)):
        sys.exit(
            f"{unknown[0]!r} is in no table of tests/search/sim/hunt.py: add it to BY_SEED first"
        )
    search = partial(hunt, keep=options.keep, search=options.search)
    with ProcessPoolExecutor(options.jobs) as processes:
        found = processes.map(search, bugs, [by_bug.get(bug, []) for bug in bugs])
        for bug, seeds in zip(bugs, found, strict=True):
            print(f"{bug}: {seeds or f'NOT SHOWN by the seeds up to {options.search}'}", flush=True)
            by_bug[bug] = seeds
            store(by_bug)
    return 0 if all(by_bug.values()) else 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
