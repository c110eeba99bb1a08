"""Move random contents, and compare what arrives."""

import sys

from tests.search.round_trips.journeys import generate, run
from tests.search.steps import main

if __name__ == "__main__":
    sys.exit(main(__doc__, (generate, run)))
