"""`Election.campaign()` through the blocking API."""

import queue
import subprocess
import sys
import types

import pytest

import folkmoot.sync
from folkmoot import ClosedError, NotHeld, UsageError
from folkmoot.sync import background

forks = pytest.mark.skipif(sys.platform != "linux", reason="forks, and uses shared://")


@pytest.fixture
def election():
    with folkmoot.sync.open("memory://") as cluster:
        yield cluster.election("e")


def test_a_campaign_starts_at_its_first_use(election):
    campaign = election.campaign(value="me")
    assert election.leader() is None
    term = campaign.wait_elected(timeout=5)
    assert (campaign.is_leader, campaign.term, campaign.leader().value) == (True, term, "me")
    campaign.close()
    assert (campaign.is_leader, term.lost.is_set(), election.leader()) == (False, True, None)
    with pytest.raises(ClosedError):
        campaign.wait_elected()


def test_the_job_ends_before_the_next_term(election):
    events = queue.SimpleQueue()

    def job(term):
        events.put("starts")
        term.lost.wait()
        events.put("stops")

    with election.campaign(on_elected=job, on_lost=lambda term: events.put("lost")) as campaign:
        assert events.get(timeout=5) == "starts"
        campaign.resign()
        assert [events.get(timeout=5) for _ in range(3)] == ["stops", "lost", "starts"]
    assert [events.get_nowait() for _ in range(2)] == ["stops", "lost"]


def test_a_job_can_close_its_campaign(election):
    lost = queue.SimpleQueue()
    campaign = election.campaign(on_elected=lambda term: campaign.close(), on_lost=lost.put)
    campaign.start()
    assert not lost.get(timeout=5).held
    campaign.close()
    assert election.leader() is None


def test_a_campaign_shows_its_state_and_warns_if_it_is_never_started(election):
    with pytest.warns(RuntimeWarning, match="never started"):
        election.campaign(on_elected=print)
    campaign = election.campaign(on_elected=bool)
    assert repr(campaign).endswith(", not started>")
    assert campaign.start() is campaign
    campaign.wait_elected(timeout=5)
    assert repr(campaign).endswith(", leader>")
    campaign.close()
    assert repr(campaign).endswith(", closed>")
    with pytest.raises(AttributeError, match=r"election.campaign\(\)"):
        _ = election.is_leader


def test_an_async_function_is_refused(election):
    async def job(term): ...

    with pytest.raises(UsageError, match="regular function"):
        election.campaign(on_elected=job)


def test_the_master_of_uwsgi_is_no_candidate(election, monkeypatch):
    uwsgi = types.SimpleNamespace(worker_id=lambda: 0)
    monkeypatch.setitem(sys.modules, "uwsgi", uwsgi)
    with election.campaign() as campaign:
        assert (campaign.is_leader, campaign.leader()) == (False, None)
        with pytest.raises(NotHeld):
            campaign.term.check()
        with pytest.raises(UsageError, match="master"):
            campaign.wait_elected()
        uwsgi.worker_id = lambda: 1
        campaign.wait_elected(timeout=5)
    assert background.REGISTRY[campaign] is None


FORK = """
import os, sys, folkmoot, folkmoot.sync
cluster = folkmoot.sync.open(sys.argv[1])
election = cluster.election("e")
campaign = election.campaign()
leased = cluster.election("other").campaign(lease=cluster.lease(60))
token = campaign.wait_elected().token
if child := os.fork():
    with election.watch_candidates(initial=True) as changes:
        while not election.candidates():
            next(changes)
    campaign.close()
    assert os.waitpid(child, 0)[1] == 0
    assert election.leader() is None  # the child's exit has ended its term
    leased.wait_elected()
else:
    assert not campaign.is_leader
    assert campaign.wait_elected(timeout=20).token > token
    try:
        leased.is_leader
    except folkmoot.UsageError:
        sys.exit()
    sys.exit("two processes would lead with one lease")
"""


@pytest.mark.slow
@forks
def test_a_forked_child_is_a_separate_candidate(tmp_path):
    url = f"shared://{tmp_path}"
    subprocess.run([sys.executable, "-c", FORK, url], check=True, timeout=50)
    with folkmoot.sync.open(url) as cluster:
        assert cluster.election("other").leader() is not None  # its lease outlives the process
