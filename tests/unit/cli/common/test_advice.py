"""Common mistakes get advice that fits their cause."""

import pytest

from folkmoot.cli.common.exits import Absent, ExitCode, failure_of
from folkmoot.core.errors import ConnectionLost, RemoteProtocolError
from tests.support.cli.in_process import plant
from tests.support.cli.runner import cli


def test_option_after_cron_expression():
    done = cli(["cron", "c", "* * * * *", "--timezone", "UTC", "true"], ExitCode.NOT_FOUND)
    assert "put options before the other arguments" in done.err


@pytest.mark.parametrize("when", ["@daily", "@Hourly", "\t@weekly", "0\t0\t*\t*\t*", "0 0 * * ?"])
def test_cron_accepts_the_expressions_of_the_library(when):
    done = cli(["cron", "c", when, "no-such-program"], ExitCode.NOT_FOUND)
    assert "no-such-program" in done.err


@pytest.mark.parametrize("words", [["30", "2", "*", "*", "*", "true"], ["@daily"], ["", "true"]])
def test_cron_needs_a_quoted_expression_and_a_command(words):
    assert "in quotes, and a command" in cli(["cron", "c", *words], ExitCode.USAGE).err


def test_cron_help_states_the_default_zone():
    assert "The default time zone is UTC" in cli("cron --help").out


def test_peer_port_is_not_reported_as_a_stopped_cluster():
    error = RemoteProtocolError("a:7410: this is the peer port; clients connect to a:7400")
    assert failure_of(error).hint == "use the server's client address in --url or FOLKMOOT_URL"


def test_an_address_that_resembles_a_cause_gets_no_advice_for_it():
    assert "folkmoot up" in failure_of(ConnectionLost("sessions_max:1: Connection refused")).hint


def test_a_shared_directory_gets_no_advice_to_start_a_cluster():
    assert "server.log" in failure_of(ConnectionLost("no answer"), is_shared=True).hint


def test_key_that_resembles_a_connection_error_gets_no_advice():
    assert failure_of(Absent("'TLS: x' is not in map 'm'")).hint == ""


def test_arguments_are_not_listed_as_options():
    options = cli("get --help").out.partition("Options:")[2]
    assert "--raw" in options
    assert "KEY" not in options


def test_the_command_that_undoes_a_deletion_keeps_the_url(shell, server_url):
    shell("set old/map key one")
    shell("resource delete --prefix old/ --yes")
    assert f"export --prefix old/ --url {server_url} --before " in shell.stderr


@pytest.mark.heavy
def test_recover_prints_a_start_command_with_tls_and_keyring(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    plant("data")
    for line in ("certs init", "certs issue node 1", "keyring init keys"):
        cli(line)
    monkeypatch.setenv("FOLKMOOT_TLS_DIRECTORY", "certs/node-1")
    monkeypatch.setenv("FOLKMOOT_STORAGE_KEYRING", "keys")
    done = cli(
        "recover data --force-new-cluster --no-successor --yes --address 127.0.0.1:1,127.0.0.1:2"
    )
    assert "--tls SERVER_CERT_DIR --set storage.keyring=keys" in done.err
