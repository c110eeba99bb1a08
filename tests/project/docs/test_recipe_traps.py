"""Each recipe avoids its trap, and falls into it without the line that is there to avoid it.

`tests/e2e/recipes` runs the same programs in several processes, under faults.
"""

from functools import partialmethod
from unittest import mock

import pytest

import folkmoot.sync
from folkmoot.sync import Queue, Topic
from tests.support import recipes
from tests.support.polling import TIMEOUT_S, wait_until
from tests.support.recipes import is_drained

pytestmark = pytest.mark.heavy


def defaults(owner, method, **options):
    return mock.patch.object(owner, method, partialmethod(getattr(owner, method), **options))


def interrupted_batch(recipe):
    sizes = []

    def wait_for_the_stop(batch):
        sizes.append(len(batch))
        batch[0].lost.wait(TIMEOUT_S)

    for number in range(10):
        recipe.jobs.put(number)
    with defaults(Queue, "worker", grace=0), recipe.make_worker(wait_for_the_stop):
        assert wait_until(lambda: sizes) == [10]
    assert recipe.jobs.size() == 10, "jobs were acknowledged undone"


def retry_among_new_jobs(recipe):
    recipe.jobs.put("retry")
    recipe.jobs.obtain().fail(delay=0)
    recipe.jobs.put("urgent", priority=1)
    for value in "ab":
        recipe.jobs.put(value)
    batches = []
    with recipe.make_worker(lambda batch: batches.append([job.value for job in batch])):
        wait_until(lambda: is_drained(recipe.jobs))
    assert batches == [["urgent"], ["retry"], ["a", "b"]], "a retry shares its batch"


def subscription_after_a_gap(recipe):
    recipe.events.configure(count=2)
    since = recipe.events.publish({"subject": "start", "data": None})
    for subject in "order.6.paid", "order.7.new", "order.7.paid":
        recipe.publish(subject, None)
    seen = []
    with (
        defaults(Topic, "on_message", since=since),
        recipe.subscribe(
            "order.*.paid", lambda event: seen.append(event["subject"]), lambda: seen.append("gap")
        ),
    ):
        wait_until(lambda: "order.7.paid" in seen)
    assert "gap" in seen, "the gap is not reported"
    assert seen == ["gap", "order.7.paid"], "other subjects arrive"


SCENARIOS = {
    interrupted_batch: recipes.BATCHES,
    retry_among_new_jobs: recipes.BATCHES,
    subscription_after_a_gap: recipes.PATTERN,
}

# The scenario, the code to remove, what takes its place, and how the scenario then fails.
REMOVALS = [
    (interrupted_batch, "first.check()", "", "acknowledged undone"),
    (retry_among_new_jobs, "first.attempt == 1 and ", "", "shares its batch"),
    (retry_among_new_jobs, "job.attempt > 1", "False", "shares its batch"),
    (subscription_after_a_gap, "isinstance(message, folkmoot.Resync)", "False", "not reported"),
    (subscription_after_a_gap, 'fnmatchcase(message.value["subject"], pattern)', "True", "other"),
]


def run(scenario, changes=None):
    with defaults(folkmoot.sync.Cluster, "queue", retry_delay=0.001):
        recipe = recipes.load(SCENARIOS[scenario], "memory://", changes)
    try:
        scenario(recipe)
    finally:
        recipe.cluster.close()


@pytest.mark.parametrize("scenario", SCENARIOS)
def test_a_recipe_avoids_its_trap(scenario):
    run(scenario)


@pytest.mark.parametrize(("scenario", "code", "replacement", "failure"), REMOVALS)
def test_a_recipe_fails_without_its_safeguard(scenario, code, replacement, failure):
    with pytest.raises(AssertionError, match=failure):
        run(scenario, {code: replacement})
