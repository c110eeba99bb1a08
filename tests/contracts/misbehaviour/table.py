"""The contract: what happens when the code that Folkmoot runs, or waits for, misbehaves."""

from itertools import product
from typing import NamedTuple

from tests.contracts.grants.table import matches

KINDS = {
    "queue": "worker run take cli.work http.take",
    "schedule": "schedule cli.cron",
    "cursor": "cursor",
    "topic": "on_message http.events",
    "map": "on_change",
    "election": "on_elected own campaign.on_lost election.run cli.elect",
    "semaphore": "semaphore grant.on_lost cli.semaphore",
    "lock": "cli.lock",
    "limiter": "limiter",
    "barrier": "barrier",
    "double_barrier": "double_barrier",
}
"""The forms that run the application's code, by what they use. See `forms.py`."""
KIND_OF = {form: kind for kind, forms in KINDS.items() for form in forms.split()}

FAULTS = {
    "raises": "It raises an exception. A command dies of a signal.",
    "strays": "It lets the cancellation of another asyncio task escape.",
    "exits": "It exits with a failing code.",
    "hangs": "It does not return.",
    "postpones": "It fails a job with a long delay, while an unrelated job runs.",
    "cancelled": "A scope around it is cancelled. A thread gets Ctrl-C, and a command SIGTERM.",
    "killed": "Its process gets SIGKILL.",
    "paused": "Its `folkmoot` command gets SIGSTOP, and it keeps running.",
    "finishes": "Its cluster closes, and it completes its work without noticing.",
    "swallows": "Its cluster closes, and it returns normally with its work half done.",
    "tidies": "Its cluster closes, and it awaits in its cleanup without a shield.",
    "lingers": "Its cluster closes, and its cleanup hangs without a shield.",
    "resists": "Its cluster closes, and it keeps running.",
    "undecodable": "Its first item cannot be decoded.",
    "ahead": "Its position is ahead of the store.",
    "trimmed": "Its position is no longer retained.",
    "restored": "Its position was discarded by a restore.",
    "fast": "Its clock is a day ahead.",
    "slow": "Its clock is a day behind.",
    "threadless": "The system refuses to start its thread.",
}
CLEANUPS = "tidies lingers"
CLOSES = f"finishes swallows resists {CLEANUPS}"
POSITIONS = "ahead trimmed restored"
CLOCKS = "fast slow"


class Cell(NamedTuple):
    form: str
    fault: str
    runtime: str

    @property
    def kind(self):
        return KIND_OF[self.form]

    def has(self, **selection):
        return matches(self, selection)


class Outcome(NamedTuple):
    item: str | None = None
    """The fate of the item that the code was given, if its form has items."""
    report: str = ""
    """A pattern in a log, an exception, or the output of `doctor` or `explain`."""
    remedy: str | None = None
    """What the report or the manual advises. The cell applies it."""
    blocks: bool = False
    """Whether the other client has to wait for the remedy."""
    continues: bool = False
    """Whether the same code must go on to later items."""


DONE = "done once"
AGAIN = "delivered again"
DEAD = "a dead letter"
DISCARDED = "discarded by the operator"
SPENT = "not repeated"
GAP = "reported as a gap"

_CALLBACKS = "on_message on_change"
_CAMPAIGNS = "on_elected own campaign.on_lost"
_BACKGROUND = f"worker {_CALLBACKS} {_CAMPAIGNS}"
_FAILS = "raises strays exits"
_STOPS = f"{_FAILS} hangs cancelled killed swallows resists {CLEANUPS}"
_RETRY = "folkmoot queue dead NAME --retry"
_END = "folkmoot session end ID"


def _blocked_until(remedy):
    return {"blocks": True, "remedy": remedy}


# Each row selects cells by the values of some axes. Later rows override earlier ones.
RULES = [
    ({"kind": "queue schedule cursor topic map"}, {"item": DONE}),
    # An error reaches the caller, or else the log.
    ({"fault": "raises"}, {"report": "a mistake"}),
    ({"fault": "strays"}, {"report": "CancelledError"}),
    ({"fault": "strays", "form": "worker run election.run"}, {"report": "was not cancelled"}),
    ({"fault": "exits"}, {"report": r"SystemExit\(3\)"}),
    ({"fault": "exits", "form": f"{_CALLBACKS} {_CAMPAIGNS}"}, {"report": r"called sys.exit\(3\)"}),
    ({"fault": "exits", "form": "grant.on_lost"}, {"report": "ends only its thread"}),
    ({"fault": "exits", "runtime": "cli"}, {"report": "exit code 3"}),
    ({"fault": "raises", "runtime": "cli"}, {"report": "exit code 137"}),
    ({"fault": "undecodable"}, {"report": "cannot be (decoded|passed)"}),
    ({"fault": "undecodable", "runtime": "http"}, {"report": r"\$raw"}),
    ({"fault": POSITIONS}, {"item": GAP}),
    ({"fault": "threadless"}, {"report": "cannot start a thread", "remedy": "thread or memory"}),
    # A loop outlives an error of its function, and a reader a gap.
    (
        {
            "form": f"{_BACKGROUND} run schedule cli.work cli.cron",
            "fault": "raises strays undecodable threadless",
        },
        {"continues": True},
    ),
    ({"form": "worker cli.work cli.cron", "fault": "exits"}, {"continues": True}),
    ({"fault": POSITIONS}, {"continues": True}),
    # A job's own failure uses an attempt, and these queues allow one. An interruption uses none.
    ({"kind": "queue", "fault": f"{_FAILS} killed undecodable"}, {"item": DEAD, "remedy": _RETRY}),
    ({"form": "http.take", "fault": "undecodable"}, {"item": DONE, "remedy": None}),
    ({"kind": "queue", "fault": f"cancelled swallows resists {CLEANUPS}"}, {"item": AGAIN}),
    (
        {"kind": "queue", "fault": "hangs"},
        {"item": DEAD, "report": "a job has been running"}
        | _blocked_until("folkmoot queue revoke NAME JOB --bury"),
    ),
    (
        {"fault": "postpones"},
        {"item": DISCARDED, "report": "behind a job with their key"}
        | _blocked_until("queue.discard(JOB)"),
    ),
    # The gateway cannot tell why its client is silent. The job's TTL frees the others.
    (
        {"form": "http.take", "fault": "hangs cancelled"},
        {"item": DEAD, "report": "", "remedy": _RETRY, "blocks": False},
    ),
    # A cursor keeps what was not acknowledged.
    ({"kind": "cursor", "fault": f"{_STOPS} finishes"}, {"item": AGAIN}),
    # An occurrence, or a call of a callback, happens at most once.
    ({"kind": "schedule topic map", "fault": _STOPS}, {"item": SPENT}),
    ({"kind": "schedule", "fault": "hangs"}, {"report": "occurrences are skipped"}),
    ({"kind": "schedule", "fault": CLOCKS}, {"report": "this clock is behind, or another was"}),
    ({"form": "schedule", "fault": "fast"}, _blocked_until("schedule.forget()")),
    ({"form": "cli.cron", "fault": "fast"}, _blocked_until("folkmoot resource delete NAME")),
    (
        {"form": _CALLBACKS, "fault": "hangs"},
        {"item": DONE, "report": "not returned", "remedy": "calls a timeout", "continues": True},
    ),
    # A live process keeps what it holds.
    ({"kind": "schedule cursor double_barrier", "fault": "hangs"}, _blocked_until(_END)),
    (
        {"kind": "schedule cursor double_barrier", "fault": "hangs", "runtime": "threads cli"},
        _blocked_until("kill that process"),
    ),
    ({"kind": "election semaphore lock", "fault": "hangs"}, _blocked_until("folkmoot unlock NAME")),
    ({"form": "campaign.on_lost", "fault": "hangs"}, {"report": "has not returned"}),
    ({"form": "grant.on_lost", "fault": "hangs"}, {"blocks": False, "remedy": None}),
    (
        {"kind": "schedule election semaphore lock", "fault": "killed"},
        {"report": "probably exited"},
    ),
    # Simulated clients use heartbeats. The server sees other processes exit.
    (
        {
            "kind": "schedule election semaphore lock",
            "fault": "killed",
            "runtime": "threads trio cli",
        },
        {"report": "its process exited"},
    ),
    ({"form": "grant.on_lost", "fault": "killed"}, {"report": ""}),
    # A paused command keeps its grant beyond its session timeout.
    ({"fault": "paused"}, {"report": "has been silent for"} | _blocked_until("Kill process")),
    ({"fault": "paused", "kind": "queue"}, {"item": DEAD}),
    ({"fault": "paused", "kind": "schedule"}, {"item": SPENT}),
    # A barrier waits for a replacement of the missing party.
    ({"kind": "barrier", "fault": f"{_STOPS} finishes"}, _blocked_until("barrier.abort()")),
    # A cleanup can await for 5 seconds.
    ({"fault": "tidies"}, {"report": "cleanup took 1 s"}),
    ({"fault": "lingers"}, {"report": "cleanup took 5 s"}),
    # A close gives up on a holder. It then waits only for the tasks that it has started itself.
    (
        {"kind": "queue schedule election semaphore", "fault": "resists"},
        {"report": "did not (end|stop) within"},
    ),
    ({"runtime": "cli", "fault": "resists"}, {"report": ""}),
    (
        {"form": _BACKGROUND, "fault": "resists", "runtime": "asyncio trio"},
        {"report": r"close\(\) is still waiting", "remedy": "calls a timeout"},
    ),
]


def _other_than(forms):
    return " ".join(form for form in KIND_OF if form not in forms.split())


# The first reason that matches counts the cell.
INAPPLICABLE = {
    "only a command has a supervisor": {"fault": "paused", "runtime": "asyncio threads trio http"},
    "only asyncio allows time for cleanup": {"fault": CLEANUPS, "runtime": "threads trio cli http"},
    "a close does not cancel it": {
        "fault": CLEANUPS,
        "form": "cursor limiter barrier double_barrier campaign.on_lost grant.on_lost",
    },
    "only a blocking grant has on_lost": {"form": "grant.on_lost", "runtime": "asyncio trio"},
    "it has no position": {
        "fault": POSITIONS,
        "form": _other_than(f"cursor http.events {_CALLBACKS}"),
    },
    "it is given no value": {
        "fault": "undecodable",
        "kind": "schedule election semaphore lock limiter barrier double_barrier",
    },
    "it has no job object to fail": {"fault": "postpones", "form": _other_than("worker run take")},
    "only asyncio has stray cancellations": {"fault": "strays", "runtime": "trio cli http"},
    "it uses no threads": {"fault": "threadless", "runtime": "asyncio trio cli http"},
    "it runs in its caller's thread": {
        "fault": "threadless",
        "form": _other_than(f"{_BACKGROUND} grant.on_lost"),
    },
    "an HTTP client has no cluster to close": {"fault": CLOSES, "runtime": "http"},
    "a command's exit code says whether it is done": {"fault": "swallows", "runtime": "cli"},
    "a close does not interrupt it": {
        "fault": "swallows",
        "form": "cursor limiter barrier double_barrier campaign.on_lost",
    },
    "a close does not interrupt a callback's thread": {
        "fault": "swallows",
        "form": _CALLBACKS,
        "runtime": "threads",
    },
    "nothing stops or awaits it, as its grant has ended": {
        "fault": f"cancelled {CLOSES}",
        "form": "grant.on_lost",
    },
}


def runtimes(form):
    prefix = form.partition(".")[0]
    return [prefix] if prefix in ("cli", "http") else ["asyncio", "threads", "trio"]


PRODUCT = [Cell(form, *rest) for form in KIND_OF for rest in product(FAULTS, runtimes(form))]


def why_not(cell):
    return next((why for why, selection in INAPPLICABLE.items() if matches(cell, selection)), None)


def expected(cell):
    outcome = Outcome()
    for selection, changes in RULES:
        if matches(cell, selection):
            outcome = outcome._replace(**changes)
    return outcome
