"""A worker process that closes its cluster explicitly."""

import signal
import sys

from django.core.management import BaseCommand

from folkmoot.integrations.django import cluster
from tests.testbeds.applications.hosted import work


class Command(BaseCommand):
    def handle(self, **options):
        signal.signal(signal.SIGTERM, lambda *_: sys.exit())
        with cluster():
            work.start()
            work.worker.wait()
