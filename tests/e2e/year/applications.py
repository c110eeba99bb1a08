"""Programs that follow the guide with ever-new names, and that leak a little every week."""

import queue
from contextlib import closing
from pathlib import Path

import folkmoot.sync
from folkmoot import ClientConfig, LimitExceeded, TlsConfig
from tests.e2e.year.deployment import TIMEOUT_S, VALID_DAYS
from tests.support.cli.runner import cli
from tests.support.polling import wait_until

INVOICES = 4
RECEIPT, REPORT = "x" * 4000, "x" * 1000


class Applications:
    """`shop` has a certificate, and `billing` has a token file. Neither is ever restarted.

    `cron` also has a token file, but connects only briefly.
    """

    def __init__(self, stack, deployment):
        self._stack, self._deployment = stack, deployment
        run = deployment.run
        run(f"certs issue client shop --days {VALID_DAYS}")
        run("certs issue client scripts --days 1000")
        for name in "billing", "cron":
            issued = run(f"token issue {name} --days {VALID_DAYS} --full-access")
            Path(f"{name}.token").write_text(issued["token"])
        run("access allow '*' '*' write lock")
        run("access on")
        run("access quota shop --leases 5 --resources 40 --watches 10")
        run("access quota scripts --sessions 10")
        run("access quota billing --bytes 10000")
        self.shop = self._open("shop", certificate="shop")
        self.billing = self._open("billing", token_file="billing.token")
        self.leaked_clients = {}
        self.leadership = self.shop.lock("leader").acquire(timeout=TIMEOUT_S)
        self._emails, self._sent = self.shop.queue("emails", str), queue.SimpleQueue()
        stack.enter_context(self._emails.worker(lambda job: self._sent.put(job.value)))

    def tasks_of(self, week):
        weeks_between_runs = {
            self.take_payments: 1,
            self.count_visits: 1,
            self.archive_report: 2,
            self.leak_lease: 2,
            self.leak_watch: 2,
            self.leak_client: 2,
            self.run_cron: 4,
            self.set_up_job: 4,
        }
        return [task for task, weeks in weeks_between_runs.items() if week % weeks == 0]

    def _open(self, name, certificate="scripts", **tls):
        config = ClientConfig(
            name=name,
            session_timeout_s=TIMEOUT_S,
            operation_timeout_s=TIMEOUT_S,
            tls=TlsConfig(directory=f"certs/client-{certificate}", **tls),
        )
        return self._stack.enter_context(folkmoot.sync.open(self._deployment.url, config=config))

    def take_payments(self, week):
        """Use names that must leave nothing behind, because the operator never deletes them."""
        shop = self.shop
        for number in range(week * INVOICES, (week + 1) * INVOICES):
            with shop.lock(f"invoice/{number}").hold(timeout=TIMEOUT_S) as held:
                shop.map("receipts").set(str(number), RECEIPT, ttl=0.1, fence=held)
        shop.rate_limiter(f"user/{week}", rate=1000).acquire(timeout=TIMEOUT_S)
        self._emails.put(address := f"{week}@example.com")
        assert self._sent.get(timeout=TIMEOUT_S) == address

    def count_visits(self, week):
        for page in range(3):
            self.shop.counter(f"visits/{page}/{week}").add()

    def archive_report(self, week):
        self.billing.map("archive").set(str(week), REPORT)

    def run_cron(self, week):
        cron = self._open("cron", token_file="cron.token")
        with closing(cron):
            cron.map("flags", bool).get("checkout")

    def leak_lease(self, week):
        self.shop.lease(ttl=3600, label="report")

    def leak_watch(self, week):
        self._stack.enter_context(self.shop.map("flags", bool).watch(prefix=f"{week}/"))

    def leak_client(self, week):
        """Open two clients, and close only one. This leaves room for the other tasks' sessions."""
        name = f"script {week}"
        self.leaked_clients[name] = self._open(name)
        self.leaked_clients[name].map("flags", bool).set("checkout", True)
        with closing(self._open("helper")) as helper:
            wait_until(lambda: _has_session(helper))

    def set_up_job(self, week):
        """Give a one-off job its own token, rule and quota, as a deployment script would."""
        for line in (
            f"token issue job-{week} --days 365",
            f"access allow job-{week} receipts read",
            f"access quota job-{week} --sessions 5",
        ):
            done = cli(f"--timeout {TIMEOUT_S} {line}", None, url=self._deployment.url)
            if done.code:
                raise LimitExceeded(done.err)


def _has_session(client):
    """Raise LimitExceeded if the session is refused. The client itself would keep trying."""
    try:
        client.wait_ready(0.2)
    except folkmoot.FolkmootError as error:
        if "sessions_max" in str(error):
            raise LimitExceeded(str(error)) from error
        return False
    return True
