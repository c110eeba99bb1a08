"""Commands store the type that was meant, and export what was stored."""

import json
import os
import subprocess

import anyio
import pytest

from folkmoot.primitives.maps import entry_listing
from tests.support.cli.secure import PROGRAM


@pytest.mark.parametrize("value", ["false", "False", "3", "null", "[1]"])
@pytest.mark.parametrize("line", ["set m k", "add m --kind list", "pub m", "queue put m"])
def test_text_that_is_also_json_needs_a_type_in_an_empty_resource(shell, line, value):
    assert "--type text or --type json" in shell(f"{line} {value}", 2)
    shell(f"{line} {value} --type text")


@pytest.mark.parametrize("line", ["pub m", "queue put m"])
def test_messages_and_jobs_do_not_take_the_type_of_others(shell, line):
    shell(f"{line} 3 --type json")
    assert "--type" in shell(f"{line} 4", 2)


def test_false_among_strings_needs_a_type(shell, application):
    flags = application.map("flags")
    flags.set("banner", "Sale")
    assert "--type" in shell("set flags beta false", 2)
    shell("set flags beta false --type json")
    shell("set flags beta true")
    shell("set flags dark false")
    assert dict(flags.items()) == {"banner": "Sale", "beta": True, "dark": False}


@pytest.fixture
def export_while(shell, monkeypatch):
    """Export the map "m", and call a function after the listing's first page."""

    def export(write):
        read_after, calls = entry_listing.read_after, []

        async def read_then_write(*arguments):
            page = await read_after(*arguments)
            calls.append(None)
            if len(calls) == 1:
                await anyio.to_thread.run_sync(write)
            return page

        monkeypatch.setattr(entry_listing, "read_after", read_then_write)
        rows = map(json.loads, shell("export m").splitlines())
        found = {row["key"]: row for row in rows if "key" in row}
        assert len(calls) > 1
        return found

    return export


@pytest.mark.heavy
def test_an_export_shows_all_of_a_transaction_with_its_expiry(application, export_while):
    values = application.map("m")
    for key in "abcdef":
        values.set(key, "x" * 100_000)

    def write():
        with application.transaction() as transaction:
            transaction.do(values.set, "a", "new", ttl=500)
            transaction.do(values.delete, "b")
            transaction.do(values.set, "f", "new")

    found = export_while(write)
    assert [*found] == [*"acdef"]
    assert (found["a"]["value"], found["f"]["value"]) == ("new", "new")
    assert 400 < found["a"]["ttl"] <= 500


def test_a_repeated_json_key_is_refused(shell, application):
    application.map("m").set("k", {"a": 1})
    for option in "", "--type json", "--tagged":
        assert "more than once" in shell(f"""set m k '{{"a": 2, "a": 3}}' {option}""", 2)


@pytest.mark.slow
def test_a_pipe_gets_utf_8_in_any_locale(server_url, application):
    application.map("shops").set("7", "Łódź")
    locale = {"LC_ALL": "C", "PYTHONUTF8": "0", "PYTHONCOERCECLOCALE": "0"}
    command = [*PROGRAM, "--url", server_url, "get", "shops", "7"]
    assert subprocess.check_output(command, env=os.environ | locale).strip() == "Łódź".encode()
