"""The command line names the options that it ignores, and accepts what the library accepts."""

import json
import os
import shlex
import sys

import pytest

from folkmoot.cli.common.unused_options import RULES

CASES = [
    ("set m k v --raw", "--codec json", 0),
    ("del m k", "--type int", 1),
    ("lock l --lease env", "--session-timeout 9", 0),
    ("lock l --lease env", "--grace 1", 0),
    ("export --all", "--prefix m", 0),
    ("export --all", "--machine a:B", 0),
    ("export --all", "--decrypt-with keys", 0),
    ("status", "--interval 3", 0),
    ("log inspect .", "--values", 2),
    ("snapshot save absent/b.fm", "--machine a:B", 2),
    ("queue revoke q 1 --requeue", "--reason hangs", 1),
]


@pytest.fixture
def lease(application, monkeypatch):
    lease = application.lease(600)
    monkeypatch.setenv("FOLKMOOT_LEASE", lease.id)
    yield
    lease.revoke()


@pytest.mark.heavy
@pytest.mark.parametrize(("rule", "case"), list(zip(RULES, CASES, strict=True)))
def test_an_unused_option_is_named(shell, application, lease, rule, case):
    line, option, code = case
    application.counter("n").add()
    shell(line, code)
    assert "no effect" not in shell.stderr
    shell(f"{line} {option}", code)
    assert option.split()[0] in rule.options
    assert f"{option.split()[0]} has no effect" in shell.stderr


def test_an_option_with_an_effect_is_not_named(shell):
    for line in "set m k 1 --type int", "del m k --if-value 1 --type int":
        shell(line)
        assert not shell.stderr


@pytest.mark.slow
def test_a_grace_that_does_not_fit_the_lease_is_refused(shell, lease):
    line = f"lock l --lease env --grace 300 -- {shlex.quote(sys.executable)} -c pass"
    assert "allows 240 s" in shell(line, code=2)


@pytest.mark.parametrize("delay", ["0", "-0.2"])
def test_a_delay_that_has_passed(shell, application, delay):
    shell(f"queue put q job --delay {delay}")
    assert application.queue("q").get(timeout=0) == "job"


def test_a_fractional_rate(shell):
    found = shell("configure r rate=0.5 per=1 --type rate_limiter --json")
    assert json.loads(found) == {"rate": 1, "per": 2, "burst": 1}


def test_a_topic_that_is_removed_when_idle(shell, application):
    assert "--age" in shell("pub t hello --remove-idle", code=2)
    shell("pub t hello --remove-idle --age 1m")
    assert application.resources()[0].config == {"age_ms": 60_000, "remove_idle": 1}
    assert "hello" in shell("sub t --remove-idle --age 1m --since 0 --count 1")


def test_an_oversized_configuration_file(shell, tmp_path):
    (tmp_path / "big").touch()
    os.truncate(tmp_path / "big", 17 << 20)
    assert "16 MiB" in shell("config show --config big", code=2)
