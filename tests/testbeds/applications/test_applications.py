"""A short sequence for each application, and proof that the driver and its oracle can fail."""

from types import SimpleNamespace as Event

import pytest

from tests.testbeds.applications import oracle
from tests.testbeds.applications.driver import Plan, Run
from tests.testbeds.applications.oracle import Violation

SHORT = [
    Plan("flask", "tcp", ("stop_worker", "reload", "restore"), "--preload"),
    Plan("fastapi", "shared", ("restart_server",)),
    Plan("django", "shared", ("kill_worker",), "--preload"),
]


@pytest.mark.timeout(240)
@pytest.mark.parametrize("plan", SHORT, ids=lambda plan: plan.site)
def test_an_application_survives_faults(plan, tmp_path):
    run = Run(plan, tmp_path)
    run.run()
    assert all(run.counts[f"{kind} checked"] for kind in ("fences", "writes", "messages"))


@pytest.mark.timeout(240)
def test_the_driver_detects_a_loop_that_never_yields(tmp_path):
    run = Run(Plan("flask", "tcp", ("restore",), "--preload", bug="freeze"), tmp_path)
    with pytest.raises(Violation, match="unbounded log"):
        run.run()
    assert run.steps[-1] == "restore"


def test_the_oracle_rejects_a_second_holder():
    grants = [Event(name="till", token=5, time=1), Event(name="till", token=6, time=3)]
    assert oracle.check_fences(grants, [Event(name="till", token=5, began=2)]) == 1
    with pytest.raises(Violation, match="two holders"):
        oracle.check_fences(grants, [Event(name="till", token=5, began=4)])
    with pytest.raises(Violation, match="granted 2 times"):
        oracle.check_fences(grants * 2, [])


@pytest.mark.parametrize("invoices", [{}, {"1": "another order"}])
def test_the_oracle_rejects_a_lost_write_unless_a_restore_explains_it(invoices):
    sales = [Event(number=1, order="7", time=5)]
    assert oracle.check_writes(sales, invoices, [(4, 6)]) == 0
    with pytest.raises(Violation, match="lost write"):
        oracle.check_writes(sales, invoices, [(2, 4), (6, 8)])


@pytest.mark.parametrize("received", [[1, 3], [1, 2, 2, 3], [2, 1, 3]])
def test_the_oracle_rejects_wrong_deliveries(received):
    published = [Event(revision=revision) for revision in (1, 2, 3)]
    with pytest.raises(Violation):
        oracle.check_messages(published, [Event(pid=1, revision=one) for one in received])
