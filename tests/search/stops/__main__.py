"""Stop random async bodies, and print the smallest that fail."""

import argparse
import logging
import sys
import warnings

from tests.search.stops.search import Search


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--first", type=int, default=0, help="the first seed")
    parser.add_argument("--seeds", type=int, default=1000, help="the number of seeds")
    parser.add_argument("--show", type=int, default=1, help="failures of each kind to shrink")
    options = parser.parse_args()
    logging.disable()
    warnings.simplefilter("ignore")
    search = Search(range(options.first, options.first + options.seeds))
    print(search.report(options.show))
    return bool(search.failed or not search.stopped)


if __name__ == "__main__":
    sys.exit(main())
