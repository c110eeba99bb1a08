"""Commands follow a resource's codec and types, and reject input that would corrupt it."""

from pathlib import Path

import pytest


@pytest.mark.heavy
@pytest.mark.parametrize(
    "line", ["set m a 4", "value v set 4", "add l 4", "pub t 4 --type int", "import - --into m"]
)
def test_a_write_must_not_contradict_the_recorded_codec(shell, application, line):
    application.map("m").set("a", 1)
    application.value("v").set(1)
    application.list("l").append(1)
    application.topic("t").publish(1)
    before = shell("export m v l")
    for codec in ("json", "bytes"):
        assert "omit --codec" in shell(f"{line} --codec {codec}", 2, '{"a": 4}')
    assert shell("export m v l") == before
    shell(f"{line} --codec msgpack", stdin='{"a": 4}')


def test_pub_and_sub_follow_the_recorded_codec(shell, application):
    application.topic("t", codec="json").publish(4)
    shell("pub t 50 --type int")
    for option in ("", "--codec json"):
        lines = shell(f"sub t --since 0 --count 2 {option}").splitlines()
        assert [line.split()[-1] for line in lines] == ["4", "50"]


@pytest.mark.heavy
def test_a_worker_follows_the_recorded_codec(shell, application):
    jobs = application.queue("q", codec="json")
    jobs.put(4)
    shell("queue put q 50 --type int")
    for _ in range(2):
        shell("queue work q --once -- sh -c 'echo $FOLKMOOT_VALUE >> seen'")
    assert Path("seen").read_text().split() == ["4", "50"]


def test_an_implausible_expiry_keeps_the_key(shell):
    shell("set m a old")
    for time in ("20270101", "300"):
        assert "--ttl" in shell(f"set m a new --expires-at {time}", 2)
    assert shell("get m a") == "old"


def test_a_boolean_can_be_on_or_off(shell, application):
    flags = application.map("m")
    flags.set("a", True)
    for word, value in [("off", False), ("ON", True), ("no", False), ("1", True)]:
        shell(f"set m a {word}")
        assert flags.get("a") is value
    flags.set_many({"country": "se", "size": 5})
    shell("set m other_country no")
    shell("set m other_size 1")
    assert (shell("get m other_country"), shell("get m other_size")) == ("no", "1")


@pytest.mark.parametrize("key", ["a", "new"])
def test_a_plain_import_checks_types(shell, application, key):
    flags, text = application.map("m"), f'{{"0": true,\n"{key}": "false"}}'
    flags.set("a", True)
    error = shell("import - --into m", 2, text)
    assert "line 2" in error
    assert "--any-type" in error
    assert flags.items() == [("a", True)]
    shell("import - --into m --any-type", stdin=text)
    assert flags.get(key) == "false"


def test_an_import_of_mixed_types_can_be_resumed(shell, application):
    application.map("m").set("a", 0.5)
    shell("import - --into m --format toml", stdin="a = 1\nb = true\nc = 'x'")
    assert application.map("m").values() == [1, True, "x"]


def test_an_import_with_other_bounds_suggests_configure(shell):
    shell("configure c --type counter bounds=0,none")
    exported = shell("export c")
    shell("configure c bounds=0,5")
    error = shell("import -", 2, exported)
    assert "bounds 0,5" in error
    shell(error.split("`")[1].partition("folkmoot ")[2])
    shell("import -", stdin=exported)


@pytest.mark.parametrize(
    ("line", "code", "advice"),
    [
        ("import y.txt --into m", 2, "--format yaml"),
        ("configure t --type topic age=off", 2, "none"),
        ("configure r --type rate_limiter rate=100/m", 2, "per="),
        ("set --help", 0, "expiry"),
    ],
)
def test_advice(shell, line, code, advice):
    Path("y.txt").write_text("a: 1\n")
    assert advice in shell(line, code)


@pytest.mark.heavy
@pytest.mark.parametrize("kind", ["sorted_map", "counter_map", "multi_map", "tree"])
def test_a_plain_import_adds_to_other_kinds(shell, kind):
    for key in ("/b", "/a"):
        shell(f"import - --into m --kind {kind}", stdin=f'{{"{key}": 1}}')
    assert shell("keys m").split() == ["/a", "/b"]


def test_queue_put_only_warns_because_its_option_is_released(shell, application, caplog):
    application.queue("mixed").put(1)
    shell("queue put mixed 4 --type int --codec json")
    assert "differs from the recorded codec" in shell.stderr + caplog.text
