"""The check of lost sessions excuses only what the combined faults explain."""

import os
from collections import defaultdict
from itertools import combinations, product

import pytest

from tests.testbeds.cells.__main__ import LONG_RUN, is_available, main, report_coverage
from tests.testbeds.cells.availability import demands, sessions_survive
from tests.testbeds.cells.plan import Result

SERVERS, CLIENT = "abcde", "x"
BRIDGE = list(combinations("abcd", 2))
RING = ["ac", "bd", "ce", "da", "eb"]


def fault(began, ended, leader="a", **what):
    return {"began": began, "ended": ended, "servers": SERVERS, "leader": leader, **what}


def cut(some, others):
    return list(product(some, others))


@pytest.mark.parametrize(
    ("faults", "must_survive"),
    [
        pytest.param([], True, id="no fault"),
        pytest.param([fault(0, 9)], True, id="silent connections"),
        pytest.param([fault(2, 9)], True, id="lost too early"),
        pytest.param([fault(0, 9, down="ab")], True, id="minority down"),
        pytest.param([fault(0, 9, cut=BRIDGE)], True, id="bridge"),
        pytest.param([fault(0, 9, cut=RING)], True, id="ring"),
        pytest.param([fault(0, 1.9, down=SERVERS)], True, id="short outage"),
        pytest.param([fault(0, 3.5, down=SERVERS)], False, id="long outage"),
        pytest.param([fault(-9, -2, down=SERVERS)], True, id="earlier outage"),
        pytest.param([fault(0, 9, cut=cut("abx", "cde"))], False, id="client in the minority"),
        pytest.param([fault(0, 9, cut=cut("aby", "cde"))], True, id="another client is"),
        pytest.param([fault(0, 9, cut=cut("x", "abcd"))], True, id="one server in reach"),
        pytest.param([fault(-2, 9, down="a"), fault(0, 9, "c", down="c")], True, id="one and one"),
        pytest.param(
            [fault(-2, 9, down="ab"), fault(0, 9, "c", down="c")], False, id="two and one"
        ),
        pytest.param(
            [fault(-2, 9, cut=BRIDGE), fault(0, 9, "e", cut=cut("abcd", "e"))],
            False,
            id="bridge with a deaf hub",
        ),
        pytest.param(
            [fault(-2, 9, cut=RING), fault(0, 9, down="a")], False, id="only stale candidates"
        ),
    ],
)
def test_a_lost_session_is_judged_by_all_faults_together(faults, must_survive):
    notes = defaultdict(list)
    notes["impairment"] = [{"impairment": one} for one in faults]
    notes["strike"] = [{"at": 0, "clients": [CLIENT]}]
    notes["session lost"] = [{"by": CLIENT, "at": 4.5, "session": 1}]
    assert any(sessions_survive(notes)) == must_survive
    assert demands(notes) == [must_survive]


def test_a_loss_that_the_client_did_not_report_is_caught():
    notes = defaultdict(list, probe=[{"by": CLIENT, "session": one} for one in (1, 2)])
    assert "session 1 was replaced" in "".join(sessions_survive(notes))


@pytest.mark.parametrize(("applied", "passes"), [(LONG_RUN // 2 - 1, False), (LONG_RUN // 2, True)])
def test_a_long_run_needs_the_check_in_half_of_its_cells(applied, passes):
    assert report_coverage(Result(demands=[one < applied]) for one in range(LONG_RUN)) == passes


def test_a_cell_catches_clients_that_stay_with_a_paused_server(capsys, monkeypatch, tmp_path):
    if not is_available("hosts"):
        pytest.skip("needs Linux namespaces and iproute2")
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))  # a failed cell keeps its files
    monkeypatch.setenv("PATH", os.environ["PATH"])  # `main` extends it
    cell = ["--fault=pause", "--primitive=counter", "--rounds=1"]
    assert main([*cell, "--client-bug=client_stays_with_a_silent_server"]) == 1
    assert "a session was lost despite" in capsys.readouterr().err
