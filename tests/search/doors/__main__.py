"""Use one cluster through every way in, and compare the answers."""

import sys

from tests.search.doors.model import generate
from tests.search.doors.search import open_doors
from tests.search.steps import main

if __name__ == "__main__":
    with open_doors() as doors:
        sys.exit(main(__doc__, (generate, doors.run)))
