"""Errors as a user sees them: one line, a hint, an exit code."""

import errno
import os
import re

import pytest

from folkmoot.cli.common.exits import ExitCode, failure_of
from folkmoot.core import errors
from tests import ROOT


def instance(kind: type[errors.FolkmootError]) -> errors.FolkmootError:
    return kind("said")


@pytest.mark.heavy
@pytest.mark.parametrize("kind", errors.BY_CODE.values(), ids=lambda kind: kind.__name__)
def test_every_error_of_the_tree_has_an_exit_code(kind: type[errors.FolkmootError]) -> None:
    failure = failure_of(instance(kind))
    assert failure is not None
    assert failure.exit_code != ExitCode.OK
    assert (failure.code, failure.message, failure.applied) == (kind.code, "said", kind.applied)


@pytest.mark.parametrize(
    ("kind", "code"),
    [
        (errors.ConfigError, ExitCode.USAGE),
        (errors.ConnectionLost, ExitCode.UNAVAILABLE),
        (errors.NoLeader, ExitCode.UNAVAILABLE),
        (errors.LockTimeout, ExitCode.NOT_GRANTED),
        (errors.ElectionTimeout, ExitCode.NOT_GRANTED),
        (errors.OperationTimeout, ExitCode.UNAVAILABLE),
        (errors.LockLost, ExitCode.GRANT_LOST),
        (errors.LeadershipLost, ExitCode.GRANT_LOST),
        (errors.SessionExpired, ExitCode.UNAVAILABLE),
        (errors.OutcomeUnknown, ExitCode.OUTCOME_UNKNOWN),
        (errors.ResourceTypeError, ExitCode.REFUSED),
        (errors.StorageCorrupt, ExitCode.STORAGE),
        (errors.StorageFull, ExitCode.STORAGE),
        (errors.DirectoryLocked, ExitCode.CANNOT_START),
        (errors.RemoteProtocolError, ExitCode.PROTOCOL),
    ],
)
def test_exit_codes_are_an_interface(kind: type[errors.FolkmootError], code: ExitCode) -> None:
    failure = failure_of(instance(kind))
    assert failure is not None
    assert failure.exit_code == code


def test_servers_of_another_release_are_not_said_to_be_missing() -> None:
    error = errors.RemoteProtocolError("a:1: the client speaks protocol version 2, this server 1")
    failure = failure_of(error)
    assert failure is not None
    assert "another release" in failure.hint


def test_safe_to_repeat_means_not_applied() -> None:
    for kind in errors.BY_CODE.values():
        failure = failure_of(instance(kind))
        assert failure is not None
        if failure.exit_code == ExitCode.UNAVAILABLE:
            assert kind.applied == "no", kind


def test_an_exit_code_says_of_each_of_its_errors_whether_anything_has_changed() -> None:
    """A `set --if-version` that is refused exits with 1 and has changed nothing."""
    page = (ROOT / "docs" / "command-line.md").read_text()
    listed = dict(re.findall(r"^\| (\d+) \|.*\| (no|maybe|yes) \|$", page, re.M))
    assert listed["1"] == "no"
    for kind in errors.BY_CODE.values():
        failure = failure_of(instance(kind))
        assert failure is not None
        assert failure.applied == listed.get(str(int(failure.exit_code)), failure.applied), kind


def test_our_error_is_found_among_those_raised_with_it() -> None:
    lost = errors.LockLost("gone", cause="expired")
    group = BaseExceptionGroup("", [ValueError("x"), ExceptionGroup("", [lost])])
    failure = failure_of(group)
    assert failure is not None
    assert failure.message == "gone"


def test_an_error_of_the_operating_system_is_told_in_its_words() -> None:
    failure = failure_of(PermissionError(errno.EACCES, os.strerror(errno.EACCES), "data"))
    assert failure is not None
    assert failure.message == "data: Permission denied"


def test_a_machine_that_raised_is_told_as_what_it_is() -> None:
    from folkmoot.core.state.machine_faults import MachineFault, Outvoted

    for kind in (MachineFault, Outvoted):
        failure = failure_of(kind("entry 7: greeter.greet raised"))
        assert failure is not None
        assert (failure.exit_code, failure.code) == (ExitCode.INTERNAL, "machine_fault")


def test_a_machine_that_is_missing_is_the_command_lines_fault_so_that_systemd_stays_calm() -> None:
    from folkmoot.core.protocol.fault_record import Fault
    from folkmoot.core.state.machine_faults import MachineMissing, Unserved

    failure = failure_of(MachineMissing([Unserved("a", "b", "unknown type", Fault.unserved(1, 1))]))
    assert failure is not None
    unit = (ROOT / "deploy" / "systemd" / "folkmoot.service").read_text()
    (listed,) = re.findall(r"^RestartPreventExitStatus=(.*)$", unit, re.M)
    assert str(int(failure.exit_code)) in listed.split()


def test_a_bug_is_not_dressed_up() -> None:
    assert failure_of(AssertionError("x")) is None
    assert failure_of(TypeError("x")) is None
