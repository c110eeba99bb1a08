"""Common mistakes get advice that fits their cause."""

from folkmoot.cli import app
from folkmoot.cli.exits import Absent, ExitCode, failure_of
from folkmoot.core.errors import ConnectionLost


def test_option_after_cron_expression(capsys):
    assert app.run(["cron", "c", "* * * * *", "--timezone", "UTC", "true"]) == ExitCode.NOT_FOUND
    assert "put options before the other arguments" in capsys.readouterr().err


def test_cron_help_states_the_default_zone(capsys):
    assert app.run(["cron", "--help"]) == 0
    assert "The default time zone is UTC" in capsys.readouterr().out


def test_peer_port_is_not_reported_as_a_stopped_cluster():
    error = ConnectionLost("a:7410: this is the peer port; clients connect to a:7400")
    assert failure_of(error).hint == "use the server's client address in --url or FOLKMOOT_URL"


def test_key_that_resembles_a_connection_error_gets_no_advice():
    assert failure_of(Absent("'TLS: x' is not in map 'm'")).hint == ""
