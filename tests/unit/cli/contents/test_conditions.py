"""Conditional and bulk deletes, waits, versions and counter expiries from a shell."""

import json
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.polling import wait_until


@pytest.mark.heavy
@pytest.mark.parametrize("codec", ["msgpack", "json"])
def test_delete_if_value(shell, application, codec):
    m = application.map("m", codec=codec)
    m.set_many({"n": 3, "s": "3", "o": {"a": 1, "b": 2}})
    for wrong in ("4", "x", "3 --type text"):
        assert "does not equal --if-value" in shell(f"del m n --if-value {wrong}", 1)
    shell("del m n --if-value 3 --if-version 1", 1)
    shell("del m n --if-value 3")
    shell("del m s --if-value 3")
    shell("""del m o --if-value '{"b": 2, "a": 1}'""")
    assert m.size() == 0
    assert "is not in map 'm'" in shell("del m n --if-value 3", 1)


def test_value(shell):
    shell("value v --wait 0.01", 1)
    shell("value v set a")
    assert shell("value v --wait 5 --equals a") == "a"
    shell("value v del --if-value b", 1)
    shell("value v del --if-value a")
    shell("value v", 1)


def test_delete_several_keys(shell, application):
    m = application.map("m")
    m.set_many(dict.fromkeys("abc", 1))
    for line in ("del m a b", "del m -- a -b"):
        assert "unexpected extra argument" in shell(line, 2)
    assert "--many takes no" in shell("del m a b --many --if-value 1", 2)
    assert json.loads(shell("del m a b x y --many --json"))["deleted"] == 2
    assert "none of the 2 keys" in shell("del m a b --many", 1)
    assert m.keys() == ["c"]


def test_a_tree_does_not_inherit_the_deletes_of_a_map(shell, application):
    application.tree("t").create("/a/b", 1, parents=True)
    for line in ("del t /a --many", "del t /a/b --if-value 1"):
        assert "does not support" in shell(line, 1)
    assert shell("keys t") == "/a\n/a/b"


def test_versions_and_counter_expiry(shell, application):
    assert (shell("add c k --kind counter_map --ttl 60"), shell("add c k --ttl 600")) == ("1", "2")
    version = application.counter_map("c").entry("k").version
    row = json.loads(shell("items c --versions --json"))
    assert 0 < row.pop("ttl") <= 60
    assert row == {"key": "k", "value": 2, "version": version}


def test_add_gives_its_ttl_to_a_count_that_was_reset(shell, application):
    counts = application.counter_map("c")
    counts.set_many({"a": 0, "b": 0})
    assert (shell("add c a --ttl 60"), counts.add("b", ttl=60)) == ("1", 1)
    assert all(0 < counts.entry(key).ttl <= 60 for key in "ab")


def test_ensured_counter_expiry(shell, application):
    application.counter_map("c").set("k", 0)
    assert "pass --ttl" in shell("add c k --ensure-expiry", 2)
    assert "does not apply" in shell("add s k --kind set --ttl 60 --ensure-expiry", 2)
    assert shell("add c k --ttl 60 --ensure-expiry") == "1"
    assert application.counter_map("c").add("k", ttl=600, ensure_expiry=True) == 2
    assert 0 < application.counter_map("c").entry("k").ttl <= 60


def test_wait(shell, application):
    m = application.map("m", codec="json")

    def write():
        wait_until(lambda: m.describe().watchers, 10)
        m.set("k", "starting")
        return m.set("k", 3)

    with ThreadPoolExecutor() as pool:
        version = pool.submit(write)
        found = json.loads(shell("get m k --wait 10 --equals 3 --json"))
    assert found == {"key": "k", "value": 3, "version": version.result(), "ttl": None}
    assert "did not equal '4'" in shell("get m k --wait 0.01 --equals 4", 1)
    assert "'x' is not in map 'm'" in shell("get m x --wait 0.01", 1)
    assert "needs --wait" in shell("get m k --equals 3", 2)


def test_attempts_to_empty_a_queue_lead_to_the_way_to_do_it(shell, application):
    application.queue("emails").put(1)
    refusal = shell("clear emails", 1)
    assert "folkmoot queue cancel --help" in refusal
    assert "another name" not in refusal
    for guess in "purge", "clear":
        assert "Did you mean 'cancel'?" in shell(f"queue {guess} emails", 2)
    assert "To empty a queue" in shell("queue cancel --help")
