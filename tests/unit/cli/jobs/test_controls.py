"""The commands that pause queues and schedules, request runs, and report their state."""

import json

import pytest

from tests.support.polling import wait_until


def test_a_pause_shows_in_status_and_doctor(shell, application):
    application.queue("mail").put(1)
    application.schedule("nightly").run_now()
    for kind, name in ("queue", "mail"), ("schedule", "nightly"):
        changes = [json.loads(shell(f"{kind} pause {name} --json"))["changed"] for _ in range(2)]
        assert changes == [True, False]
        assert json.loads(shell(f"{kind} status {name} --json"))["paused"]
    shell("status")
    assert "paused queues: 'mail'" in shell.stderr
    assert json.loads(shell("status --json"))["paused"]["schedules"] == ["nightly"]
    assert "schedule 'nightly' is paused" in shell("doctor", code=None)
    shell("queue resume mail")
    shell("schedule resume nightly")
    assert "paused" not in json.loads(shell("status --json"))


def test_put_takes_unique_and_expires(shell, application):
    queue = application.queue("q")
    assert not queue.size()
    assert len({shell("queue put q a --unique u --json") for _ in range(2)}) == 1
    shell("queue put q b --expires 0.01")
    wait_until(lambda: queue.status().expired)
    assert queue.size() == 1


def test_a_requested_run_and_its_error_are_shown(shell, application):
    with application.schedule("nightly", "@yearly").worker(lambda _: 1 / 0):
        wait_until(lambda: application.exists("nightly"))
        shell("schedule run nightly")
        wait_until(lambda: "last_error\tZeroDivisionError" in shell("schedule status nightly"))
    assert "last run of schedule 'nightly' failed" in shell("doctor", code=None)


@pytest.mark.parametrize("action", ["status", "run", "pause", "resume"])
def test_a_mistyped_schedule_is_not_created(shell, application, action):
    shell(f"schedule {action} typo", code=1)
    assert not application.exists("typo")
