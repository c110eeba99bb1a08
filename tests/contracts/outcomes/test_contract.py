"""The client never reports an outcome that the cluster did not confirm.

Each request and reply of each writing call is lost in turn (`cell.py`). `THOROUGH=1` runs every
cell.
"""

import inspect
import re
from collections import Counter

import pytest

import folkmoot
from folkmoot.primitives.coordination.group import Membership
from folkmoot.primitives.coordination.registry import Registration
from folkmoot.primitives.locking.locks import Locks
from folkmoot.primitives.messaging.topic import Consumer
from tests.contracts.outcomes.cell import cells_of, faults_of, try_cell
from tests.contracts.outcomes.rows import ROWS
from tests.support.sampling import rotating_cells

NO_ROW = {
    "reads or waits": """Cluster.codec_of Cluster.exists Cluster.explain Cluster.find_lease
        Cluster.leases Cluster.resources Cluster.status Cluster.wait_ready Counter.wait_for
        Latch.wait Map.check Map.wait_for Value.wait_for View.wait_for Campaign.wait_elected
        Worker.wait RateLimiter.allowance Ownership.wait QueueResults.result QueueResults.join
        View.wait_until""",
    "starts or stops a client or server": "Cluster.start Cluster.close Node.stop Node.wait_stopped",
    "repeats a lock's call for each slot": "Pool.extend SlotGrant.release",
    "is a part of the row of a block, worker or campaign": """Campaign.start Campaign.close
        Campaign.resign Worker.start Worker.close Queue.run Schedule.run Grant.body_ended
        Guarded.obtain Task.body_ended Task.load
        Ownership.start Ownership.close Ownership.replace""",
}


def exemption(trial, problem):
    """Return the documented behaviour that explains a problem, if there is one."""
    world, name, said = trial.world, trial.row.name, trial.said
    has_lost_session = world.mine.client.sessions_lost > 0
    is_session_job = not trial.row.is_leased and has_lost_session
    if problem == "work dropped" and is_session_job and not name.startswith("Schedule"):
        return "a job that is lost with its session uses an attempt"
    if problem == "false success" and is_session_job and world.has_logged("outcome of job", "'r'"):
        return "a job's unconfirmed outcome is logged, not raised"
    is_abandoned = name.startswith("Lease.revoke") and said in ("maybe", "cancelled")
    if problem == "held by nobody" and is_abandoned:
        return "an abandoned revoke() is not resent"
    is_keyed_job = re.match(r"(Queue.obtain|Task.put_back)\(request_key", name)
    is_named = world.has_logged("'r'", "request_key")
    if problem in ("held by nobody", "false success") and is_keyed_job and is_named:
        return "a lease keeps a job with a request_key, with a warning"
    is_unanswered = name.startswith("EphemeralEntry block") and said in ("maybe", "cancelled")
    if problem == "held by nobody" and is_unanswered and world.has_logged("'r'", "leave() again"):
        return "a lease keeps an entry whose join was unanswered, with a warning"
    return None


@pytest.fixture(scope="module")
def tally(request):
    counts = Counter()
    yield counts
    with request.config.pluginmanager.getplugin("capturemanager").global_and_fixture_disabled():
        print("", *(f"{count:5} {name}" for name, count in counts.items()), sep="\n")


CASES = [
    pytest.param(row, fault, id=f"{row.name}-{fault}") for row in ROWS for fault in faults_of(row)
]


@pytest.mark.slow
@pytest.mark.parametrize(("row", "fault"), rotating_cells(CASES, 37))
def test_a_caller_is_told_only_what_the_cluster_confirmed(row, fault, tally):
    failures = []
    for cell in cells_of(row, fault):
        trial = try_cell(row, cell)
        reasons = {problem: exemption(trial, problem) for problem in trial.problems}
        tally.update(["cells", *{f"exempt: {one}" for one in reasons.values() if one}])
        if wrong := [problem for problem, reason in reasons.items() if not reason]:
            failures.append(f"{cell[1:]}: {wrong} after {trial.said}, {trial.world.result!r}")
    assert not failures, "\n".join(failures)


def test_every_call_that_writes_has_a_row():
    exported = (getattr(folkmoot, name) for name in folkmoot.__all__)
    calls = {
        re.sub(r"^(Cluster|Map)[A-Z]\w*", r"\1", method.__qualname__)  # each has several bases
        for owner in (*filter(inspect.isclass, exported), Membership, Registration, Locks, Consumer)
        for name, method in inspect.getmembers(owner, inspect.isfunction)
        if inspect.iscoroutinefunction(inspect.unwrap(method))
        and not name.startswith("_")
        and not re.search("ReadOptions|consistency", str(inspect.signature(method)))
    }
    covered = {re.match(r"[\w.]+", row.name)[0] for row in ROWS}
    covered |= {re.sub(r"\w+(?=\.reset_settings)", "Configurable", name) for name in covered}
    assert calls - covered == {name for names in NO_ROW.values() for name in names.split()}
