"""Which errors make `lock`, `elect` and `queue work` wait again."""

from unittest.mock import AsyncMock, MagicMock, Mock

import anyio
import click
import pytest

from folkmoot.cli.jobs import lock_and_elect, work
from folkmoot.core import errors
from folkmoot.primitives.messaging.job_loop import JobLoop

NO_LEASE = {"lease_id": None, "renew": False}

COMMANDS = {
    "lock": (lock_and_elect.lock, {"side": None, **NO_LEASE}),
    "elect": (lock_and_elect.elect, {"value": "", "once": True, **NO_LEASE}),
    "work": (work.work, {"codec": "bytes", "once": True, "retry_delay": 1}),
}


@pytest.mark.heavy
@pytest.mark.parametrize("name", COMMANDS)
@pytest.mark.parametrize(
    ("failures", "wait", "retried_by"),
    [
        ([errors.SessionExpired], None, "lock elect work"),
        ([errors.OutcomeUnknown], None, "lock elect work"),
        ([errors.StorageFull], None, "elect work"),
        ([errors.SessionExpired, errors.Unavailable], None, "lock elect work"),
        ([errors.PermissionDenied], None, ""),
        ([errors.SessionExpired], 5, "work"),
        ([errors.SessionExpired, errors.Unavailable], 5, ""),
    ],
)
def test_errors_while_waiting(monkeypatch, name, failures, wait, retried_by):
    cluster, options, run = MagicMock(), Mock(), AsyncMock(return_value=0)
    cluster.client.sleep, cluster.client.random.random = AsyncMock(), lambda: 0.5
    held = MagicMock(value=b"job", token=1, keeps_result=False)
    obtain = AsyncMock(side_effect=[*(one("failed") for one in failures), held])
    cluster.lock().hold().__aenter__ = cluster.election().lead().__aenter__ = obtain
    monkeypatch.setattr(JobLoop, "obtain", obtain)

    def run_under(options, command, times, guarded, wait, **more):
        return anyio.run(guarded, cluster, run, Mock(told_to_end=False))

    def invoke():
        command, arguments = COMMANDS[name]
        times = {"session_timeout": 10, "grace": 2, "stop_timeout": 5}
        with click.Context(command, obj=options):
            return command.callback(name="n", command=("true",), wait=wait, **times, **arguments)

    for module in (lock_and_elect, work):
        monkeypatch.setattr(module, "run_under", run_under)
    if name in retried_by.split():
        assert invoke() == 0
        assert (run.await_count, options.notice.call_count) == (1, len(failures))
    else:
        with pytest.raises(tuple(failures)):
            invoke()
        run.assert_not_awaited()
