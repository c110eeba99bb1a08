"""What runs for ever goes on after an error that passes; what has a timeout tells of it."""

from typing import Any

import pytest

import folkmoot
import folkmoot.sync
from folkmoot.cli import app
from folkmoot.cli.common.exits import ExitCode
from folkmoot.primitives.grants.acquire import Acquisition


@pytest.fixture
def refusals(monkeypatch: pytest.MonkeyPatch) -> list[Exception]:
    """What the next claims end with, one each."""
    errors: list[Exception] = []
    obtain = Acquisition.obtain

    async def refuse(*args: Any, **options: Any) -> None:
        if errors:
            raise errors.pop(0)
        await obtain(*args, **options)

    monkeypatch.setattr(Acquisition, "obtain", refuse)
    return errors


def test_a_full_disk_does_not_end_a_campaign(refusals: list[Exception]) -> None:
    refusals.append(folkmoot.StorageFull("for now"))
    with folkmoot.sync.open("memory://") as cluster:
        assert cluster.election("e").run(lambda term: "led") == "led"


def test_a_full_disk_does_not_end_a_worker(refusals: list[Exception]) -> None:
    refusals.append(folkmoot.StorageFull("for now"))
    with folkmoot.sync.open("memory://") as cluster:
        cluster.queue("q").put(0)
        with pytest.raises(ZeroDivisionError):
            cluster.queue("q").run(lambda task: 1 / task.value, ends_on_error=True)


@pytest.mark.parametrize("command", ["elect e", "queue work q --once"])
def test_a_full_disk_does_not_end_a_command(
    url: str, refusals: list[Exception], command: str
) -> None:
    assert app.run(["--url", url, "queue", "put", "q", "item"]) == 0
    refusals.append(folkmoot.StorageFull("for now"))
    assert app.run(["--url", url, *command.split(), "--", "sh", "-c", "exit 7"]) == 7


def test_a_worker_that_is_cut_off_does_not_say_that_all_is_done(
    url: str, refusals: list[Exception]
) -> None:
    refusals += [folkmoot.TaskTimeout("nothing came"), folkmoot.Unavailable("nobody answers")]
    command = ["--url", url, "queue", "work", "cut", "--timeout", "1", "--", "true"]
    assert app.run(command) == ExitCode.UNAVAILABLE
