"""`folkmoot lease`, and the commands that take --lease, against a real server."""

import json
import os
import sys
import threading
import time

import pytest

import folkmoot
from tests.support.cli.runner import cli
from tests.support.polling import wait_until

EXCLUSIVE = ["lock x", "lock x --write", "elect x", "semaphore x"]


@pytest.fixture(autouse=True)
def _no_leases_are_left(application, monkeypatch):
    monkeypatch.delenv("FOLKMOOT_LEASE", raising=False)
    yield
    for one in application.leases():
        application.revoke_lease(one.number)


@pytest.fixture
def create(shell, monkeypatch):
    """Return a function that puts a new lease in the environment, and returns its number."""

    def create(ttl="10m"):
        lease_id = shell(f"lease create --ttl {ttl} --label deploy")
        monkeypatch.setenv("FOLKMOOT_LEASE", lease_id)
        return int(lease_id.split("-")[1])

    return create


def once_started(action):
    """Run `action` in a thread once the command has created the file "started"."""

    def wait():
        deadline = time.monotonic() + 20
        while not os.path.exists("started") and time.monotonic() < deadline:
            time.sleep(0.01)
        action()

    thread = threading.Thread(target=wait)
    thread.start()
    return thread


@pytest.mark.heavy
@pytest.mark.parametrize("take", EXCLUSIVE)
def test_a_grant_lasts_across_commands(shell, create, take):
    number = create()
    token = shell(f"{take} --lease env")
    shell(f"{take} --timeout 0 true", 75)  # the variable alone does not share the lease
    shell(f"{take} --lease env -- sh -c 'echo $FOLKMOOT_TOKEN > token; exit 3'", 3)
    with open("token") as file:
        assert file.read().strip() == token
    found = json.loads(shell(f"{take} --lease env --json"))
    assert found == {"name": "x", "token": int(token), "lease": number}
    assert f"lease {number} (deploy)" in shell("locks")
    assert shell("unlock x --lease env") == token
    assert f"lease {number} does not hold 'x'" in shell("unlock x --lease env", 1)
    shell(f"{take} --timeout 0 true")


def test_unlock_with_a_lease_leaves_other_holders(shell, create, application):
    other = application.read_write_lock("x").acquire_read()
    create()
    token = shell("lock x --read --lease env")
    assert shell("lock x --read --lease env") == token
    assert shell("unlock x --lease env") == token
    holders = application.read_write_lock("x").describe().holders
    assert [one.token for one in holders] == [other.token]
    shell("lock x --write --lease env --timeout 0", 75)


def test_the_id_comes_from_an_argument_the_environment_or_standard_input(shell, monkeypatch):
    created = json.loads(shell("lease create --ttl 60 --json"))
    assert created.keys() == {"id", "number", "label", "ttl", "remaining"}
    assert shell(f"lease renew {created['id']}") == ""
    renewed = json.loads(shell("lease renew - --ttl 1h --json", stdin=created["id"] + "\n"))
    assert (renewed["ttl"], renewed["remaining"] > 3000, "id" in renewed) == (60, True, False)
    assert "FOLKMOOT_LEASE has no lease ID" in shell("lease revoke", 2)
    assert "standard input has no lease ID" in shell("lock x --lease -", 2)
    monkeypatch.setenv("FOLKMOOT_LEASE", created["id"])
    assert json.loads(shell("lease revoke --json")) == {"revoked": created["number"]}
    assert shell.stderr == ""
    for line in "lease renew", "lease revoke", "lock x --lease env", "unlock x --lease env":
        error = json.loads(shell(f"{line} --json", 79))["error"]
        assert (error["code"], error["applied"]) == ("lease_lost", "no")


@pytest.mark.heavy
@pytest.mark.parametrize(
    ("line", "code", "text"),
    [
        ("lease create", 2, "--ttl"),
        ("lease create --ttl 31d", 2, "30 days"),
        ("lease renew 17", 2, "not a lease ID"),
        ("lease revoke 999999", 1, "there is no lease 999999"),
        ("lease show 999999", 1, "there is no lease 999999"),
        ("lock x", 2, "Missing argument 'COMMAND...'"),
        ("elect x --renew true", 2, "pass --lease"),
    ],
)
def test_mistakes(shell, line, code, text):
    assert text in shell(line, code)


@pytest.mark.heavy
def test_listings(shell, create, monkeypatch):
    number = create()
    shell("lock x --lease env")
    name = f"lease {number} (deploy)"
    fields = shell("lease ls").split("\t")
    assert 590 < float(fields.pop(2)) <= 600
    assert fields == [str(number), "deploy", "600.0", "", name]
    assert json.loads(shell("lease list --json"))[0]["number"] == number
    assert json.loads(shell("status --json"))["leases"] == 1
    for command in "lease", "session":
        assert "owns\tx\tlock\tholds\t1" in shell(f"{command} show {number}")
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    assert all(text in shell("lease ls") for text in ("expires in", "10 min", name))
    assert "1 leases" in shell("status")
    assert shell("lock x --lease env").startswith(f"lease {number} holds 'x' with token")
    assert shell("lease renew").startswith(f"renewed lease {number}: it lasts at least")
    assert shell(f"session end {number}").startswith(f"ended lease {number}: its locks will")
    assert "(deploy) (ended)" in shell("lease ls")  # it still has its locks
    assert json.loads(shell(f"lease show {number} --json"))["has_ended"]
    shell("lock x --timeout 0 true", 75)


@pytest.mark.heavy
def test_explain_says_how_a_lease_ended(shell, create):
    def story(ttl, end):
        number = create(ttl)
        token = shell("lock x --lease env")
        shell(end.format(number=number))
        shell("lock x true")
        return shell(f"explain x --token {token}").removeprefix(f"lease {number} (deploy) ")

    assert story(60, "unlock x --lease env").endswith(")")
    assert story(60, "lease revoke").endswith("): its holder revoked the lease")
    assert story(60, "lease revoke {number}").endswith("): an operator revoked the lease")
    expired = story(5, "version")  # the lease must last until its lock is granted
    assert "): the lease expired " in expired
    assert expired.endswith("after it was created or last renewed (its TTL is 5 s)")


@pytest.mark.slow
def test_a_command_is_killed_before_its_lease_expires(shell, create, application):
    create(2)
    ticks = []

    def take_over():
        with application.lock("x"):
            ticks.append(os.path.getsize("started"))

    thread = once_started(take_over)
    script = "trap : TERM; while :; do echo >> started; sleep 0.02; done"
    assert "pass --renew" in shell(f"lock x --lease env -- sh -c '{script}'", 79)
    thread.join()
    assert ticks == [os.path.getsize("started")]


@pytest.mark.slow
@pytest.mark.rotating
def test_renewals_keep_a_command_running(shell, create, application):
    create(5)
    shell("lock x --lease env --renew sleep 6")
    shell("lease renew")
    lease = application.find_lease(os.environ["FOLKMOOT_LEASE"])
    thread = once_started(lambda: lease.renew(60))
    shell("lock x --lease env -- sh -c 'touch started; sleep 6'")
    thread.join()


@pytest.mark.heavy
@pytest.mark.parametrize("how", ["revoke", "break", "release"])
def test_a_command_ends_with_its_grant(shell, create, application, how):
    number = create()
    lease = application.find_lease(os.environ["FOLKMOOT_LEASE"])
    action = {
        "revoke": lambda: application.revoke_lease(number),
        "break": application.lock("x").break_lock,
        "release": lambda: application.lock("x").acquire(lease=lease).release(),
    }
    thread = once_started(action[how])
    assert "was lost" in shell("lock x --lease env -- sh -c 'touch started; sleep 20'", 79)
    thread.join()


@pytest.mark.heavy
def test_a_leader_ends_its_command_before_it_yields(shell, create, application):
    create()
    election, seen = application.election("x"), []

    def take_over():
        def lead():
            with election.lead():
                seen.append(os.path.exists("ended"))

        candidate = threading.Thread(target=lead)
        candidate.start()
        waiting = wait_until(lambda: election.describe().candidates)
        election.transfer_to(waiting[-1])
        candidate.join()

    thread = once_started(take_over)
    script = 'trap "sleep 0.2; touch ended; exit" TERM; touch started; sleep 20 & wait'
    shell(f"elect x --lease env -- sh -c '{script}'", 79)
    thread.join()
    assert seen == [True]


@pytest.mark.heavy
def test_offline_tools_tell_leases_from_sessions(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with folkmoot.sync.open(tmp_path / "data") as cluster:
        lease = cluster.lease(60)
        lease.renew(7200)
        cluster.lock("x").acquire(lease=lease)

    assert f"for lease {lease.number}" in cli("log inspect data --entries").out
    saved = json.loads(cli("snapshot save backup --data data --json").out)
    assert (saved["sessions"], saved["leases"]) == (0, 1)
    assert "leases\t1" in cli("snapshot inspect backup").out
    restored = json.loads(
        cli("snapshot restore backup --no-successor --data-dir new --embedded --json").out
    )
    assert (restored["sessions_ended"], restored["leases_ended"]) == (0, 1)
    advice = cli(
        "recover data --force-new-cluster --no-successor --yes --address 127.0.0.1:1,127.0.0.1:2"
    ).err
    assert "holders of leases may rely on their locks for up to 7," in advice


def test_a_label_may_contain_a_digest(shell, application):
    label = "build:" + "0123456789abcdef" * 4
    shell(f"lease create --ttl 60 --label {label}")
    assert [one.label for one in application.leases()] == [label]
