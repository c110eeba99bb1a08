"""Compare `only_one()` and beat with the plain schedulers."""

import logging
import sys

from tests.search.schedulers import beats, events, jobs
from tests.search.steps import main

if __name__ == "__main__":
    logging.disable()
    sys.exit(main(__doc__, *((one.generate, one.run) for one in (jobs, events, beats))))
