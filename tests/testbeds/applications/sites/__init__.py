"""One shop in three frameworks. Each extends an example with the recipes of docs/guide/web.md.

A sale takes the next invoice number under a lock, and is published to a topic. Every worker follows
that topic, and reads the price from a view. One elected worker runs a job.
"""

import os

from tests.testbeds.applications.bugs import BUGS

TIMEOUT_S = 2
WORK_S = 0.05
"""The pause before each fenced write, which makes faults likely to hit a holder."""

if bug := os.environ.get("PLANTED_BUG"):
    BUGS[bug]()
