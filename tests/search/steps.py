"""A seeded search over lists of steps, which shrinks a failure by removing steps.

A search has two functions. `generate(random)` returns a setup and a list of steps.
`run(setup, steps, counts)` raises AssertionError if the product misbehaves, and adds what it has
checked to the `Counter`. It must accept every subsequence of the steps. The first line of the
assertion's message names the kind of failure, which stays the same while a case shrinks.
"""

import argparse
from collections import Counter, defaultdict
from random import Random


class Search:
    """The results of some seeds. With `stops_early`, the first failure ends the search."""

    def __init__(self, generate, run, seeds, *, stops_early=False):
        self._generate, self._run = generate, run
        self.counts, self.failed = Counter(), defaultdict(list)
        self._messages = {}
        for seed in seeds:
            self.counts["seeds"] += 1
            if failure := self._failure(*generate(Random(seed)), self.counts):
                self.failed[_kind(failure)].append(seed)
                self._messages.setdefault(_kind(failure), failure)
                if stops_early:
                    break

    def shrunk(self, kind):
        """Return the setup, the fewest steps found and the message for a kind of failure."""
        setup, steps = self._generate(Random(self.failed[kind][0]))
        failure, size = self._messages[kind], len(steps)
        while size := size // 2:
            for end in range(len(steps), 0, -size):
                fewer = steps[: max(end - size, 0)] + steps[end:]
                if _kind(found := self._failure(setup, fewer, Counter())) == kind:
                    steps, failure = fewer, found
        return setup, steps, failure

    def report(self):
        """List the counts, and one shrunk case for each kind of failure."""
        lines = [f"{count:7} {what}" for what, count in sorted(self.counts.items())]
        for kind, seeds in self.failed.items():
            setup, steps, failure = self.shrunk(kind)
            lines += [f"\nFAILED in {len(seeds)} seeds, such as {seeds[:10]}: {failure}"]
            lines += [f"  {one!r}" for one in (setup, *steps)]
        return "\n".join(lines)

    def _failure(self, setup, steps, counts):
        try:
            self._run(setup, steps, counts)
        except AssertionError as error:
            return str(error) or "an assertion without a message"
        except Exception as error:
            error.add_note(f"The setup was {setup!r}, and the steps were {steps!r}.")
            raise
        return ""


def _kind(failure):
    return failure.partition("\n")[0]


def main(description, *searches):
    """Run `(generate, run)` pairs with the command line's seeds, and return the exit code."""
    parser = argparse.ArgumentParser(description=description)
    parser.add_argument("--first", type=int, default=0, help="the first seed")
    parser.add_argument("--seeds", type=int, default=100, help="the number of seeds")
    options = parser.parse_args()
    has_failed = False
    for generate, run in searches:
        search = Search(generate, run, range(options.first, options.first + options.seeds))
        print(f"{run.__module__}\n{search.report()}")
        has_failed |= bool(search.failed)
    return int(has_failed)
