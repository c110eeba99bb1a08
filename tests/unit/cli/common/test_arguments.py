"""The words of a command line: names, numbers, and values that begin with a minus."""

import click
import pytest

from folkmoot.cli import app


def parsed(*words: str) -> dict[str, object]:
    name, *rest = words
    command = app.program.get_command(click.Context(app.program), name)
    assert command is not None
    return command.make_context(name, rest).params


@pytest.mark.parametrize(
    "value", ["-5", "-0.5", "-hello", "-h5", "-----BEGIN", "--flag", "-", "--"]
)
def test_a_value_may_begin_with_a_minus(value: str) -> None:
    words = ("--", value) if value == "--" else (value,)
    assert parsed("set", "--ttl", "5", "m", "k", *words)["value"] == value
    assert parsed("pub", "t", *words)["message"] == value


def test_a_name_may_too() -> None:
    assert parsed("get", "-m", "-k")["map_name"] == "-m"
    assert parsed("del", "m", "-5")["key"] == "-5"
    assert parsed("counter", "c", "add", "-5")["number"] == -5
    assert parsed("counter", "--", "-c", "add", "-5")["name"] == "-c"


def test_behind_two_minuses_everything_is_an_argument() -> None:
    assert parsed("set", "--ttl=3", "m", "--", "--ttl", "--json")["value"] == "--json"


@pytest.mark.parametrize("name", ["lock", "elect"])
@pytest.mark.parametrize("words", ["nightly", "--timeout 5 nightly", "nightly --timeout=5"])
@pytest.mark.parametrize("guarded", ["ls -la", "report --timeout 9 --json", "env -- ls --help"])
def test_the_options_of_a_guarded_command_are_its_own(name: str, words: str, guarded: str) -> None:
    for between in ([], ["--"]):
        found = parsed(name, *words.split(), *between, *guarded.split())
        assert (found["name"], found["command"]) == ("nightly", tuple(guarded.split()))
        assert found["wait"] == (5.0 if "5" in words else None)


@pytest.mark.parametrize("words", ["s -n3", "-n3 s", "-n 3 -"])
def test_a_short_options_value_does_not_start_the_child_command(words: str) -> None:
    found = parsed("semaphore", *words.split(), "echo", "a", "--json", "b")
    assert (found["permits"], found["command"]) == (3, ("echo", "a", "--json", "b"))


@pytest.mark.parametrize("words", ["nightly --tiemout 5 ls", "--tiemout 5 nightly ls"])
def test_an_option_before_the_guarded_command_is_ours(words: str) -> None:
    with pytest.raises(click.UsageError, match=r"--tiemout"):
        parsed("lock", *words.split())


@pytest.mark.parametrize(
    ("words", "said"),
    [
        (["set", "m", "k", "v", "--tll", "3"], "--tll"),
        (["set", "m", "--tll=3", "k", "v"], "--tll"),
        (["get", "m", "k", "--rwa"], "--rwa"),
        (["counter", "c", "--jsno"], "--jsno"),
        (["set", "m", "k", "v", "--ttl"], "requires an argument"),
        (["ls", "--jsno"], "--jsno"),
        (["get", "m", "k", "more"], "unexpected extra argument"),
    ],
)
def test_an_option_that_is_mistyped_is_no_value(words: list[str], said: str) -> None:
    with pytest.raises(click.UsageError) as raised:
        parsed(*words)
    assert said in raised.value.format_message()
    assert not isinstance(raised.value, click.BadParameter), "it was not taken for an argument"


@pytest.mark.parametrize(
    ("words", "said"),
    [
        (["status", "--timeout", "nan"], "'nan' is not a valid number"),
        (["status", "--timeout", "inf"], "'inf' is not a valid number"),
        (["lock", "--grace", "soon", "l", "--", "true"], "'soon': expected a number of seconds"),
        (["counter", "c", "add", "one"], "'one' is not a valid whole number"),
        (["get", "m", "\udcff"], "'\\udcff' is not valid UTF-8"),
    ],
)
def test_invalid_numbers_and_names_get_a_clear_error(words: list[str], said: str) -> None:
    with pytest.raises(click.BadParameter) as raised:
        parsed(*words)
    assert said in raised.value.format_message()


def test_names_are_utf_8_in_any_locale() -> None:
    """Where Python knows ASCII alone, it hands over what else there is byte by byte."""
    assert parsed("get", "m", "k\udcc3\udca9y")["key"] == "kéy"
