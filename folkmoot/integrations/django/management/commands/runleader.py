"""`manage.py runleader NAME COMMAND ...`: run a command on one machine at a time.

    python manage.py runleader scheduler run_jobs --every 60

Start it on every machine. The elected leader runs the command in a child process. If it loses the
leadership, the child is terminated and the next leader starts the command. This is `folkmoot
elect`, configured from Django's settings.
"""

from __future__ import annotations

import argparse
import os
import sys
from typing import Any

import django
from django.core.management.base import BaseCommand, CommandError

from folkmoot import UsageError
from folkmoot.integrations.django import url


class Command(BaseCommand):
    """Runs another command while this machine leads."""

    help = "Run a management command on one machine at a time, of all that start this."

    def add_arguments(self, parser: Any) -> None:
        """Declare the election name, followed by the command and its arguments."""
        parser.add_argument("name", help="the election: the same on all machines")
        parser.add_argument("command", nargs=argparse.REMAINDER, help="the command to run")

    def handle(self, *, name: str, command: list[str], **options: Any) -> None:
        """Replace this process with `folkmoot elect`."""
        if not command:
            self.stderr.write("Which command? As in: manage.py runleader scheduler run_jobs")
            sys.exit(2)
        try:
            found = url()
        except UsageError as error:
            raise CommandError(error, returncode=2) from None
        if not found:
            self.stderr.write("Which cluster? Set FOLKMOOT_URL, in the settings or the environment")
            sys.exit(2)
        environment = {**os.environ, "FOLKMOOT_URL": found}
        if options["pythonpath"]:
            paths = options["pythonpath"], os.environ.get("PYTHONPATH")
            environment["PYTHONPATH"] = os.pathsep.join(filter(None, paths))
        is_module = sys.argv[0] == django.__path__[0] + os.sep + "__main__.py"
        manage = [sys.executable, *(("-m", "django") if is_module else sys.argv[:1]), *command]
        arguments = [sys.executable, "-m", "folkmoot", "elect", name, "--", *manage]
        os.execve(sys.executable, arguments, environment)  # noqa: S606 - no shell is needed
