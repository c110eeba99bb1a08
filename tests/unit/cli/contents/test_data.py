"""The data commands agree with the library on every data primitive."""

import json
import math
from concurrent.futures import ThreadPoolExecutor

import pytest

from folkmoot.cli.common.data_options import KINDS
from folkmoot.cli.contents import watch
from folkmoot.cli.contents.adapters import ADAPTERS


def test_every_adapter_is_offered():
    assert tuple(ADAPTERS) == KINDS


@pytest.mark.heavy
@pytest.mark.parametrize("kind", ["map", "sorted_map", "counter_map", "tree"])
def test_keyed_types(shell, application, kind):
    shell(f"set m /a 1 --kind {kind} --type int")
    shell("set m /b 2")
    shell("set m /a -3")
    shell("set m /a 4 --if-version 0", 1)
    assert getattr(application, kind)("m").items() == [("/a", -3), ("/b", 2)]
    assert (shell("keys m"), shell("get m /b")) == ("/a\n/b", "2")
    shell("del m /a")
    assert shell("items m") == "/b\t2"
    assert f"'/a' is not in {kind} 'm'" in shell("del m /a", 1)


def test_counter_map_holds_only_integers(shell):
    assert (shell("add c a --kind counter_map"), shell("add c a -5")) == ("1", "-4")
    for value in ("x", "true --type json", "xy --raw", str(2**63)):
        shell(f"set c a {value}", 2)
    assert shell("get c a") == "-4"


def test_set(shell, application):
    assert "--kind" in shell("add s a", 2)
    assert [shell(f"add s {one} --kind set") for one in "aab"] == ["true", "false", "true"]
    shell("del s b")
    assert application.set("s").elements() == [shell("items s")] == [shell("get s a")] == ["a"]
    assert "add NAME ELEMENT" in shell("set s a b", 1)


def test_multimap(shell, application):
    roles = application.multi_map("r")
    roles.put("ada", {"a": 1, "b": 2})
    assert shell("""add r ada '{"b": 2, "a": 1}'""") == "false"
    shell("add r ada x --type text")
    assert roles.contains("ada", "x")
    assert shell("keys r") == "ada"
    assert len(json.loads(shell("watch r --initial --count 1 --json"))["items"]["ada"]) == 2
    shell("del r ada --value x")
    assert shell("get r ada") == '[{"a": 1, "b": 2}]'
    shell("del r ada")
    assert roles.size() == 0


def test_list(shell, application):
    for line in ("add l b --kind list", "add l c", "add l 0 a", "set l -1 z", "del l 1"):
        shell(line)
    assert application.list("l").all() == ["a", "z"]
    assert (shell("items l"), shell("get l -1")) == ("0\ta\n1\tz", "z")
    assert "not a list index" in shell("get l first", 2)
    assert "--ttl does not apply" in shell("add l x --ttl 5", 2)
    shell("del l 2", 1)


def test_tree_never_gets_an_orphan(shell):
    assert "no parent" in shell("set t /a/b x --kind tree", 1)
    shell("set t /a x --kind tree")
    shell("set t /a/b x")
    assert "--recursive" in shell("del t /a", 1)
    shell("del t /a --recursive")
    assert shell("keys t") == ""


def test_value(shell, application):
    shell("value v set 4 --type int --codec json --expires-at 2999-01-01T00:00Z")
    entry = application.value("v", codec="json").entry()
    assert (entry.value, shell("value v")) == (4, "4")
    assert entry.ttl > 1e9
    assert "value NAME" in shell("set v key 5", 1)
    assert "does not take --ttl" in shell("value v del --ttl 5", 2)
    shell("value v del")
    assert "is not set" in shell("value v", 1)


def test_ids_only_move_forward(shell):
    lines = ("next 2", "advance 10", "advance 5", "next", "get")
    assert [shell(f"ids i {line}") for line in lines] == ["1\n2", "10", "10", "11", "11"]


def test_recorded_codec_is_used_and_ambiguity_is_reported(shell, application):
    limits = application.map("m", codec="json")
    limits.set("n", 4)
    assert (shell("get m n"), shell("codec m")) == ("4", "json")
    shell("codec m none")
    assert "--codec" in shell("set m n 50", 2)
    assert shell("get m n --codec json") == "4"
    shell("codec m json")
    shell("set m n 50")
    assert limits.get("n") == 50


def test_topics_and_queues_use_the_recorded_codec(shell, application):
    application.topic("t", codec="json").publish(4)
    shell("pub t 5 --type int")
    assert shell("sub t --since 0 --count 2").split()[1::2] == ["4", "5"]
    application.queue("q", codec="json").put(4, delay=600)
    shell("queue put q 5 --type int")
    assert [shell(f"queue {one} q").split()[1] for one in ("delayed", "next")] == ["4", "5"]


def test_nan_is_shown_in_a_form_that_set_accepts(shell, application):
    application.map("m").set("a", math.nan)
    shell("set m b -", stdin=shell("get m a"))
    assert math.isnan(application.map("m").get("b"))


@pytest.mark.parametrize(
    ("kind", "write", "fields"),
    [
        ("map", lambda c: c.map("w", codec="json").set("k", 4), ["set", "k", "4"]),
        ("list", lambda c: c.list("w", codec="json").append(4), ["inserted", "0", "4"]),
        ("counter", lambda c: c.counter("w").add(4), ["set", "", "4"]),
    ],
)
def test_watch_of_a_new_resource(shell, application, monkeypatch, kind, write, fields):
    with ThreadPoolExecutor() as pool:
        monkeypatch.setattr(watch, "_show_state", lambda *_: pool.submit(write, application))
        assert shell(f"watch w --kind {kind} --initial --count 2").split("\t")[1:] == fields
