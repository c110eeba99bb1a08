"""Three in-process servers with TLS, small limits, and a calendar that the test advances."""

import json
import time
from contextlib import ExitStack, suppress
from datetime import datetime, timedelta

from anyio.from_thread import start_blocking_portal

from folkmoot import Node, NodeConfig, TlsConfig
from folkmoot.cli.local.processes import free_ports
from folkmoot.cli.operate import access
from folkmoot.client.session import renewal
from folkmoot.core.config import JoinConfig, LimitsConfig, RaftConfig, StorageConfig
from folkmoot.core.diagnostics.limits import DAY_S
from folkmoot.core.errors import NotAMember
from folkmoot.core.replica.maintenance import limit_survey
from folkmoot.core.state.access import policy_commands
from folkmoot.core.state.leases import table as lease_table
from folkmoot.settings import certificates
from folkmoot.transport import tcp
from tests.support.cli.runner import cli
from tests.support.nodes import has_settled
from tests.support.polling import wait_until

VALID_DAYS = 108
"""The lifetime of the tokens and certificates that need renewal, about once a quarter."""
TIMEOUT_S = 60
SETTINGS = {
    "limits": LimitsConfig(resources_max=60, sessions_max=20, connections_max=18),
    "raft": RaftConfig(heartbeat_s=0.25, election_timeout_s=3),
    "storage": StorageConfig(
        segment_bytes=16 << 10,
        compaction_log_bytes=32 << 10,
        log_keep_bytes=32 << 10,
        compaction_duty=1,
        fsync=False,
    ),
}


class Calendar:
    """Moves the time of day. Timeouts and heartbeats use another clock, and are not affected."""

    def __init__(self, monkeypatch):
        self.week = 0
        real_time = time.time  # noqa: TID251 - credentials expire by the wall clock

        def unix_s():
            return real_time() + self.week * 7 * DAY_S

        class Shifted(datetime):
            @classmethod
            def now(cls, tz=None):
                return datetime.fromtimestamp(unix_s(), tz)

        monkeypatch.setattr(time, "time", unix_s)
        monkeypatch.setattr(access, "datetime", Shifted)
        monkeypatch.setattr(certificates, "datetime", Shifted)
        # OpenSSL reads the real clock, so certificates must already be valid by that one.
        monkeypatch.setattr(certificates, "BEGINS_BEFORE", timedelta(days=400))


class Deployment:
    """A cluster whose files are in the current directory."""

    def __init__(self, stack, monkeypatch):
        monkeypatch.setattr(lease_table, "LEASES_MAX", 10)
        monkeypatch.setattr(policy_commands, "ENTRIES_MAX", 12)
        monkeypatch.setattr(limit_survey, "REUSE_S", 0)
        monkeypatch.setattr(renewal, "POLL_S", 0.25)
        monkeypatch.setattr(tcp, "REVIEW_S", 0.25)
        monkeypatch.setenv("FOLKMOOT_TLS_DIRECTORY", "certs/client-operator")
        monkeypatch.setenv("FOLKMOOT_CLIENT_SESSION_TIMEOUT_S", str(TIMEOUT_S))
        self.portal = stack.enter_context(start_blocking_portal())
        self._servers = stack.enter_context(ExitStack())
        self.nodes, self._running = {}, {}
        cli("certs init")
        cli("certs issue client operator --days 1000")
        for _ in range(3):
            self.add_server()

    @property
    def addresses(self):
        return ",".join(node.client_address for node in self.nodes.values())

    @property
    def url(self):
        return f"folkmoot://{self.addresses}"

    def add_server(self, replaces=0):
        number = max(self.nodes, default=0) + 1
        cli(f"certs issue node {number} --days {VALID_DAYS}")
        peer, client = (f"127.0.0.1:{port}" for port in free_ports(2))
        config = NodeConfig(
            data_dir=f"data-{number}",
            peer_address=peer,
            client_address=client,
            tls=TlsConfig(directory=f"certs/node-{number}"),
            join=JoinConfig(addresses=self.addresses, replaces=replaces),
            **SETTINGS,
        )
        running = self._running[number] = self._servers.enter_context(ExitStack())
        running.enter_context(suppress(NotAMember))
        node = running.enter_context(self.portal.wrap_async_context_manager(Node(config)))
        self.nodes[number] = node
        self.nodes.pop(replaces, None)
        wait_until(lambda: self.portal.call(has_settled, node, list(self.nodes)))
        if replaces:
            self._running.pop(replaces).close()

    def run(self, line, code=0):
        """Run a command as the operator, and return its JSON output."""
        done = cli(f"--json --timeout {TIMEOUT_S} {line}", code, url=self.url)
        return json.loads(done.out or "null")
