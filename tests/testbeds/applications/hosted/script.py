"""A worker process that leaves its shutdown to the interpreter's exit."""

import signal
import sys

import django

from tests.testbeds.applications.hosted import work

if "--no-handler" not in sys.argv:
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
django.setup()
work.start()
work.worker.wait()
