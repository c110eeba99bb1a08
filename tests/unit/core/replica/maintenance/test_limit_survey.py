"""Everything that fills up or expires is announced in time, and only to those who may know."""

import re
from collections import Counter

import attrs
import pytest

from folkmoot.core.config import LimitsConfig
from folkmoot.core.diagnostics.limits import DAY_S, LIMITS, LimitWarning
from folkmoot.core.protocol.client_frames import FrameType
from folkmoot.core.replica.maintenance import limit_survey
from folkmoot.core.replica.maintenance.largest_users import LargestUsers, top_prefix
from folkmoot.core.state.access import policy_commands
from folkmoot.core.state.access.policy import ALL_QUOTAS
from folkmoot.core.state.sessions.table import hash_secret
from folkmoot.server.admin.metrics import _of_limits
from folkmoot.server.reports import diagnosis
from folkmoot.server.reports.members import merge
from folkmoot.server.reports.problems import MEASURES, State, problems_of
from folkmoot.server.self_report import RecentEvents
from tests import ROOT
from tests.support.replica.access import ANN, Caller, cluster

SETTINGS = {
    "resources_max": "resources",
    "sessions_max": "sessions",
    "connections_max": "connections",
    "kept_bytes_max": "unacknowledged",
}
OTHER_SETTINGS = {
    "the size of one message": r"(frame|hello|name|key|value)_\w+",
    "one session or connection": r"session_\w+|\w+_per_client|send_buffer_bytes_max",
    "a buffer that empties by itself": r"(unsent|pending|pending_read)_bytes_max",
}
NOT_CLUSTER_WIDE = EMPTIES_BY_ITSELF = None
REFUSALS = {
    "replica/serving/access_control.py": [NOT_CLUSTER_WIDE],  # the rate quota
    "state/access/policy_commands.py": ["tokens"],
    "state/access/quotas.py": ["quota_resources"],
    "state/applying/transactions.py": [NOT_CLUSTER_WIDE],
    "state/idempotency_keys.py": [EMPTIES_BY_ITSELF],
    "state/leases/commands.py": ["leases", NOT_CLUSTER_WIDE],
    "state/multiplexer.py": ["sessions"],
    "state/resources/directory.py": [NOT_CLUSTER_WIDE, "deadlock_claims", NOT_CLUSTER_WIDE],
    "state/resources/table.py": ["resources", NOT_CLUSTER_WIDE],
}
"""The row of LIMITS for each place in the core that creates a LimitExceeded."""


def test_every_cluster_wide_limit_has_a_row():
    exempt = re.compile("|".join(OTHER_SETTINGS.values()))
    settings = attrs.fields_dict(LimitsConfig)
    assert {name for name in settings if not exempt.fullmatch(name)} == SETTINGS.keys()
    assert len(settings) - len(SETTINGS) == 20, "check that the new setting is rightly exempt"
    core = ROOT / "folkmoot/core"
    sources = {
        one.relative_to(core).as_posix(): one.read_text("utf-8") for one in core.glob("*/**/*.py")
    }
    places = +Counter({name: text.count("LimitExceeded(") for name, text in sources.items()})
    assert places == {name: len(rows) for name, rows in REFUSALS.items()}
    rows = {*SETTINGS.values(), *(row for some in REFUSALS.values() for row in some if row)}
    rows |= {f"quota_{name}" for name in ALL_QUOTAS if name != "rate"}
    rows |= {*re.findall(r'_check_count\(\w+, "(\w+)"', sources["state/access/policy_commands.py"])}
    assert rows <= LIMITS.keys()


class Site:
    """One replica with access rules, whose wall clock the test sets."""

    def __init__(self):
        self.world = cluster()
        self.member = self.world.members[1]
        self.replica = self.member.replica
        self.day = 0
        self.replica.raft.state.unix_ms = lambda: 1000 * DAY_S * self.day

    def do(self, name, *arguments):
        self.world.members.do([0, name, [*arguments]])
        self.world.members.settle()

    def issue(self, token, days, identity=ANN):
        self.do("add_token", identity, hash_secret(token.encode()), days * DAY_S)

    def session(self, identity=ANN):
        caller = Caller(self.world, identity)
        secret = len(self.replica.table.connections).to_bytes(16)
        caller.ask(FrameType.OPEN_SESSION, secret, 100_000, "")
        return caller

    def warnings(self, limit):
        found = self.replica.limits.status()["limits"]
        return [
            (one["state"], one["client"])
            for one in found
            if one["limit"] == limit and one["state"] != "ok"
        ]


@pytest.fixture
def site():
    return Site()


def view_of(status):
    return merge(status["members"], [("c1:1", status)])


def test_every_row_is_measured_and_exported_without_names(site):
    for name in ALL_QUOTAS:
        site.do("set_quota", ANN, {name: 1000})
    site.issue("old", 5)
    Caller(site.world, token="old")
    site.session().connection.link.certificate_ends_at = DAY_S
    site.replica.report.certificate = lambda: (DAY_S, False)
    site.replica.limits.memory = lambda: (80, 20)
    site.replica.space.disk.data_capacity_bytes = 1 << 30
    report = site.replica.report.report(site.world.members.now)
    samples = [one for family in _of_limits(report["limits"], []) for one in family.samples]
    assert {one.labels["limit"] for one in samples} == LIMITS.keys()
    assert ANN not in repr(report)
    assert site.warnings("memory") == [("near", "")]
    assert site.warnings("client_certificate") == [("near", ANN)]


@pytest.mark.heavy
@pytest.mark.parametrize(
    ("limit", "add"),
    [
        ("tokens", lambda site, n: site.issue(str(n), 100)),
        ("rules", lambda site, n: site.do("set_rules", ANN, str(n), ["read"], True)),
        ("quotas", lambda site, n: site.do("set_quota", f"client/c{n}", {"rate": 9})),
    ],
)
def test_only_a_limit_that_refuses_is_a_problem_and_is_public(site, monkeypatch, limit, add):
    monkeypatch.setattr(policy_commands, "ENTRIES_MAX", 50)
    stranger = Caller(site.world, "client/stranger")
    for count in range(len(getattr(site.replica.access_control.policy, limit)) + 1, 51):
        add(site, count)
        full = view_of(site.replica.report.status(site.world.members.now))
        public = view_of(stranger.ask(FrameType.ADMIN, 1, "status", [])[2])
        for view in full, public:
            assert [one[0] for one in problems_of(view, MEASURES)] == [State.CRITICAL] * (
                count == 50
            )
            assert view.health == "healthy"
        assert any(one.state for _, one in diagnosis.of_health(full)) == (count >= 40)
        assert public.best["limits"] == []
    assert count == 50


def test_expired_tokens_do_not_fill_the_table(site, monkeypatch):
    site.issue("old", 1)
    monkeypatch.setattr(
        policy_commands, "ENTRIES_MAX", len(site.replica.access_control.policy.tokens)
    )
    assert "tokens" in site.replica.limits.status()["limits_refusing"]
    site.day = 1
    assert "tokens" not in site.replica.limits.status()["limits_refusing"]


@pytest.mark.parametrize("stays_connected", [True, False])
def test_a_token_is_reported_from_its_first_use_until_it_is_replaced(site, stays_connected):
    site.issue("old", 30)
    site.issue("never used", 10, "client/bob")
    connection = Caller(site.world, token="old").connection
    if not stays_connected:
        site.replica.table.closed(connection)
    assert site.warnings("client_token") == []
    site.day = 9
    assert site.warnings("client_token") == [("near", ANN)]
    site.issue("new", 365)
    Caller(site.world, token="new")
    assert site.warnings("client_token") == [("near", ANN)] * stays_connected
    site.replica.table.closed(connection)
    assert site.warnings("client_token") == []


def test_quotas_of_many_clients_are_checked_in_steps(site, monkeypatch):
    monkeypatch.setattr(limit_survey, "IDENTITIES_PER_SURVEY", 1)
    site.do("set_quota", "client/z*", {"sessions": 1, "watches": 0})
    for number in range(3):
        site.session(f"client/z{number}")
    assert [len(site.warnings("quota_sessions")) for _ in range(4)] == [1, 2, 3, 3]
    assert site.warnings("quota_watches") == site.replica.limits.status()["limits_refusing"] == []
    site.do("set_quota", "client/z*", {"sessions": 2})
    assert site.warnings("quota_sessions") == []


def test_an_idle_server_logs_each_warning_once_a_day(site):
    site.issue("old", 5)
    Caller(site.world, token="old")
    site.world.members.run(2 * limit_survey.LOG_INTERVAL_S + 3)
    (event,) = site.member.events(LimitWarning)
    assert "'client/ann': expires in 5 days. Run `folkmoot token issue ann`" in str(event)
    site.replica.limits.turn(site.world.members.now + DAY_S)
    assert len(site.member.events(LimitWarning)) == 2
    for_bug_reports = RecentEvents(float)
    for_bug_reports.trace(event)
    assert for_bug_reports.events[0][1] == "token of a client: expires in 5 days"


def test_a_warning_escapes_a_name_once(site):
    site.issue("old", 5)
    Caller(site.world, token="old")
    site.world.members.run(limit_survey.LOG_INTERVAL_S + 3)
    (event,) = site.member.events(LimitWarning)
    warning = LimitWarning(event.reading | {"prefix": "a\\b\x1b"}, 0.0)
    assert r"top prefix 'a\\b\x1b'" in str(warning)


@pytest.mark.parametrize(
    ("pattern", "prefix"),
    [
        ("visits/{}", "visits/"),
        ("app/rate:user-{}/login", "app/rate:user-"),
        ("job{}", "job"),
        ("{}", ""),
    ],
)
def test_the_top_prefix_is_as_specific_as_possible(pattern, prefix):
    assert top_prefix(["app/flags", *map(pattern.format, range(50))]) == prefix


@pytest.mark.parametrize(
    ("limit", "client", "prefix"),
    [
        ("resources", ANN, "jobs/"),
        ("quota_resources", ANN, "jobs/"),
        ("sessions", ANN, ""),
        ("connections", ANN, ""),
        ("deadlock_claims", "client", ""),
        ("unacknowledged", ANN, ""),
        ("leases", "", ""),
    ],
)
def test_the_largest_user_of_each_limit_is_named(site, limit, client, prefix):
    site.do("set_rules", ANN, "", ["write"], True)
    site.do("set_quota", ANN, {"resources": 100})
    caller, *_ = [site.session() for _ in range(5)]
    for number in range(20):
        assert not caller.do([[f"jobs/{number}", "map", 1, {}], "set", ["k", b"v"]])
    reading = {"limit": limit, "used": 50, "client": ANN if limit == "quota_resources" else ""}
    LargestUsers(site.replica.local, site.replica.table).add_names([reading], now=0)
    assert (reading["client"], reading["prefix"]) == (client, prefix)
