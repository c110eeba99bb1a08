"""An operator's mistakes: each kind is made on each system, at three moments."""

import re
from typing import Any, NamedTuple

from tests.testbeds.deploy.deployment import until

KINDS = "image", "setting", "secret", "certificate", "owner", "memory"


class Mistake(NamedTuple):
    cause: str
    """A pattern for what the failed command, or the manual's way to diagnose it, must report."""
    change: Any
    """How to make it, in the system's own terms."""
    correction: str = ""


def make_and_correct(kind, system):
    mistake = system.mistakes[kind]

    def check_reported(output, cause=mistake.cause):
        found = re.search(cause, output) or until(lambda: re.search(cause, system.diagnose()))
        system.note(f"reported: {found[0]}")

    with system.step("at installation"):
        with system.mistaken(mistake):
            check_reported(system.install(succeeds=False))
        system.repair_installation()
        system.wait_healthy()
        system.start_holder()

    with system.keeping_the_lock("in a rollout"):
        with system.mistaken(mistake):
            check_reported(system.roll(succeeds=False))
            system.check_lock()
        system.repair_rollout()

    with system.keeping_the_lock("with a member down"), system.member_down():
        with system.mistaken(mistake):
            check_reported(system.roll(succeeds=False), f"{mistake.cause}|{system.refusal}")
        system.check_lock()
