"""Check random durations, and print the smallest that fail."""

import logging
import sys

from tests.search.durations import timeline
from tests.search.steps import main

if __name__ == "__main__":
    logging.disable()
    sys.exit(main(__doc__, (timeline.generate, timeline.run)))
