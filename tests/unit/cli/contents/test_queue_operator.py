"""The commands that show and remove a hung job."""

import json
import sys

import pytest

import folkmoot.sync


@pytest.fixture
def hung(server_url):
    with folkmoot.sync.open(server_url, name="worker-1") as cluster:
        queue = cluster.queue("q")
        for value in ("pack", "ship"):
            queue.put(value, key="ann")
        yield queue.obtain()


@pytest.mark.heavy
def test_every_view_mentions_the_job(shell, hung, monkeypatch):
    job, value, worker, age, *rest = shell("queue running q").split("\t")
    assert [job, value, worker, *rest] == [str(hung.id), "pack", "worker-1", "1", "ann", "1"]
    [row] = json.loads(shell("queue running q --json"))
    assert (row["token"], row["age"] >= float(age)) == (hung.token, True)
    assert f"reason\tjob {job} has been running" in shell("queue status q")
    assert json.loads(shell("queue status q --json"))["blockers"][0]["key"] == "ann"
    assert "blocks" not in shell("inspect q")
    assert "blocks 1 job" in shell.stderr
    assert shell("locks") == ""
    assert "workers hold jobs of 'q'" in shell.stderr
    assert "queue revoke" in shell("unlock q", code=1)
    assert "another name" not in shell.stderr

    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    assert shell("locks") == "No lock is held."
    assert "worker-1" in shell("queue running q")
    assert "oldest_running_age" in shell("queue status q")


@pytest.mark.heavy
@pytest.mark.parametrize(
    ("flag", "following"),
    [("--fail", ("pack", 2)), ("--requeue", ("pack", 1)), ("--bury", ("ship", 1))],
)
def test_revoke(shell, hung, application, flag, following):
    reason = "" if flag == "--requeue" else "--reason hangs"
    assert shell(f"queue revoke q {hung.id} {flag} {reason}") == ""
    assert hung.lost.wait(30)
    assert "not running" in shell(f"queue revoke q {hung.id} {flag}", code=1)
    assert ("hangs" in shell("queue dead q")) == (flag == "--bury")
    assert "took it from worker-1" in shell("explain q")
    with application.queue("q").take(timeout=30) as task:
        assert (task.value, task.attempt) == following


def test_cancel(shell, hung, application):
    queue = application.queue("q")
    for job in queue.put("ready"), queue.put("delayed", delay=3600):
        assert json.loads(shell(f"queue cancel q {job} --json")) == {"name": "q", "id": job}
        assert "has no job" in shell(f"queue cancel q {job}", code=1)
    assert "queue revoke q" in shell(f"queue cancel q {hung.id}", code=1)
    assert "has no job" in shell("queue cancel typo 1", code=1)
    shell("queue cancel q", code=2)
    status = queue.status()
    assert (status.ready, status.delayed, status.running) == (1, 0, 1)


@pytest.mark.parametrize(("listing", "attempts"), [("dead", 1), ("delayed", 2)])
def test_a_narrow_terminal_shows_why_a_job_failed(
    shell, application, monkeypatch, listing, attempts
):
    queue = application.queue("mails", attempts=attempts)
    queue.put({"to": "ann@example.com", "template": "receipt", "order": 4711})
    with queue.take() as job:
        job.fail(delay=3600, reason="DoesNotExist('Order matching query does not exist.')")
    assert len(shell(f"queue {listing} mails").split("\t")) == 4
    assert "DoesNotExist" in shell(f"queue {listing} mails --json")
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    monkeypatch.setenv("COLUMNS", "80")
    assert "DoesNotExist" in shell(f"queue {listing} mails")


@pytest.mark.heavy
def test_doctor_reports_failing_jobs(shell, application, monkeypatch):
    queue = application.queue("failing")
    for number in range(5):
        queue.put(number)
    for _ in range(3):
        assert "failing jobs" not in shell("doctor")
        with queue.take() as job:
            job.fail(delay=3600, reason="OperationalError")
    [found] = [one for one in json.loads(shell("doctor --json")) if one["topic"] == "failing jobs"]
    assert (found["state"], "OperationalError" in found["text"]) == ("WARNING", True)
    monkeypatch.setattr("folkmoot.server.reports.queues.FAILURES_WINDOW_S", -60)
    assert "failing jobs" not in shell("doctor")


def test_mistakes_change_nothing(shell, hung):
    for flags in ("", "--fail --bury"):
        assert "exactly one" in shell(f"queue revoke q {hung.id} {flags}", code=2)
    assert "not running" in shell(f"queue revoke typo {hung.id} --bury", code=1)
    assert "not running" in shell(f"queue revoke q {hung.id + 1} --bury", code=1)
    assert shell("queue running typo") == ""
    assert "there is no queue 'typo'" in shell.stderr
    assert "ready\t0" in shell("queue status typo")
    assert "there is no queue 'typo'" in shell.stderr
    assert "100000" in shell("configure q dead_letters=0", code=2)
    assert "dead_letters\t5" in shell("configure q dead_letters=5")
    assert hung.held


@pytest.mark.parametrize("command", ["dead", "next", "delayed"])
def test_help_names_the_piped_columns(shell, command):
    assert "columns id, value, attempts and" in " ".join(shell(f"queue {command} --help").split())
