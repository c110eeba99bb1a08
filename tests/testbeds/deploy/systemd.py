"""The systemd units, on three hosts that the operator reaches by SSH."""

import re
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

from tests.testbeds.deploy.deployment import HOLDER, Deployment, until
from tests.testbeds.deploy.manual import DEPLOY, Page
from tests.testbeds.deploy.mistakes import Mistake

HOSTS = {1: "one", 2: "two", 3: "three"}


def with_hosts(script):
    for node, host in HOSTS.items():
        script = script.where(f"10.0.0.{node}", f"{host}.example")
    return script


CERTIFICATES = with_hosts(DEPLOY.block("certs init --cluster"))
CONNECT, _, STATUS = with_hosts(DEPLOY.block("export FOLKMOOT_URL")).rpartition("\n")
INSTALL_PACKAGE, *CONFIGURE, START = DEPLOY.block("python3 -m venv").splitlines()
ROLL = DEPLOY.block("systemctl restart")
RENEW = DEPLOY.block("--tls certs/node-1")
BACKUPS = DEPLOY.block("folkmoot-backup.timer")
JOURNAL = DEPLOY.line("journalctl")
RECOVER = Page("backup.md").block("--force-new-cluster").where("10.0.0.3", "one.example")
REJOIN = DEPLOY.block("set-environment")

CONFIG = "/etc/folkmoot/folkmoot.toml"
UNITS = "/etc/systemd/system"
PACKAGES = "/opt/folkmoot/lib/*/site-packages"
INSTALL_TLS = "install -m 640 -g folkmoot -t /etc/folkmoot/tls"


def _in_the_unit(cause, directives):
    return Mistake(
        cause,
        rf"printf '%s\n' '[Service]' {directives} | systemctl edit --stdin folkmoot",
        f"rm -r {UNITS}/folkmoot.service.d; systemctl daemon-reload",
    )


MISTAKES = {
    "image": Mistake(
        "No module named 'msgpack'", f"mv {PACKAGES}/msgpack /opt", f"mv /opt/msgpack {PACKAGES}"
    ),
    "setting": Mistake(
        "election_timout_s",
        f"echo 'raft.election_timout_s = 1' >>{CONFIG}",
        f"sed -i /timout/d {CONFIG}",
    ),
    "secret": Mistake(
        r"tls\.key.*", f"{INSTALL_TLS} certs/client-app/tls.key", f"{INSTALL_TLS} certs/node-$n/*"
    ),
    "certificate": Mistake(  # of another CA, on the first host
        r"(?i:(another|unknown|different|same) (CA|authority)).*",
        f"""[ $n = 1 ] || exit 0
        install -D -m 640 -g folkmoot -t /etc/folkmoot/other /shared/other/certs/node-1/*
        sed -i s,folkmoot/tls,folkmoot/other, {CONFIG}""",
        f"sed -i s,folkmoot/other,folkmoot/tls, {CONFIG}",
    ),
    "owner": _in_the_unit(
        "belongs to uid.*",
        "User=nobody Group=folkmoot StateDirectory= ReadWritePaths=/var/lib/folkmoot",
    ),
    # These hosts have no memory controller, so MemoryMax= would do nothing.
    "memory": _in_the_unit("raise its memory limit", "LimitAS=64M"),
}


class Systemd(Deployment):
    mistakes = MISTAKES
    refusal = "must not be stopped.*member 3 is down"
    prelude = f"alias fm=folkmoot\n{CONNECT}"

    def boot(self):
        self.testbed("up", "systemd")
        self.on_each(INSTALL_PACKAGE)

    def on_each(self, script, succeeds=True):
        """Run a script on all hosts, with the node ID in $n."""

        def run(node):
            return self.on(HOSTS[node], script, succeeds, prelude=f"n={node}")

        with ThreadPoolExecutor() as pool:
            return "\n".join(pool.map(run, HOSTS))

    def set_up(self):
        self.since = self.run("cp -a /shared/certs .; date +@%s")
        self.on_each(f"""ln -sfn {self.directory}/certs certs
            sed -i "s/^node_id = ./node_id = $n/" deploy/systemd/folkmoot.toml""")
        self.on_each("\n".join(CONFIGURE).replace("node-1", "node-$n"))

    def tear_down(self):
        self.run("kill $(cat holder.pid)", None)
        self.on_each(f"""set +e; systemctl disable --now folkmoot folkmoot-backup.timer
            rm -rf /etc/folkmoot /var/lib/folkmoot* /usr/local/bin/folkmoot {UNITS}/folkmoot*
            userdel folkmoot; userdel folkmoot-backup; systemctl daemon-reload""")

    @contextmanager
    def mistaken(self, mistake):
        self.since = self.run("date +@%s")
        self.on_each(mistake.change)
        try:
            yield
        finally:
            self.on_each(mistake.correction)

    def install(self, succeeds=True):
        # One after another, so the first starts without a leader.
        output = "\n".join(self.on(host, START, succeeds or None) for host in HOSTS.values())
        if succeeds:
            self.wait_healthy()
        return output + self.run(STATUS, succeeds)

    def repair_installation(self):
        self.on_each("systemctl restart folkmoot")

    def roll(self, succeeds=True):
        return self.run(ROLL, succeeds)

    repair_rollout = roll

    def diagnose(self):
        return self.on_each(f"{JOURNAL} --since {self.since} --lines 60")

    @contextmanager
    def member_down(self):
        self.on("three", "systemctl stop folkmoot")
        yield
        self.on("three", "systemctl start folkmoot")

    def start_holder(self):
        self.run(f"""export FOLKMOOT_TLS_DIRECTORY=certs/client-app
            /opt/folkmoot/bin/python {HOLDER} >holder.log 2>&1 & echo $! >holder.pid""")
        self.check_lock()

    def holder_output(self):
        return self.run("grep -A99 Traceback holder.log || tail -n 1 holder.log")


def procedures(system):
    with system.step("install with the released unit"):
        system.on_each(f"cp /shared/release/deploy/systemd/folkmoot.service {UNITS}")
        system.install()
        system.start_holder()
    with system.keeping_the_lock("rolling restart into the current unit"):
        system.on_each(f"cp deploy/systemd/folkmoot.service {UNITS}; systemctl daemon-reload")
        system.roll()
    with system.keeping_the_lock("a plain restart reports a wrong setting"):
        with system.mistaken(MISTAKES["setting"]):
            system.on("one", "systemctl restart folkmoot", succeeds=False)
        system.on("one", "systemctl restart folkmoot")
    with system.keeping_the_lock("rolling restart with a member down"), system.member_down():
        assert re.search(system.refusal, system.roll(succeeds=False))
    with system.keeping_the_lock("renew a certificate"):
        system.on("one", f"cd /shared/other\n{RENEW}", succeeds=False)
        system.run("folkmoot certs issue node 1 --host one.example")
        system.on("one", RENEW)
    with system.keeping_the_lock("kill the leader"):
        system.on(HOSTS[system.status()["leader"]], "systemctl kill --signal KILL folkmoot")
    with system.keeping_the_lock("power loss of the leader"):
        host = HOSTS[system.status()["leader"]]
        system.testbed("poweroff", host)
        system.check_lock()
        system.testbed("poweron", host)
    with system.step("backups"):
        _back_up(system)
    with system.keeping_the_lock("a removed member stays stopped", members=2):
        system.run("fm member remove 3")
        state = "systemctl show --value -p SubState folkmoot"
        until(lambda: system.on("three", state) == "failed")
        time.sleep(3)
        assert system.on("three", state) == "failed"


def _back_up(system):
    system.on("one", BACKUPS)
    after_downtime = r"""touch -d '15 days ago' /var/lib/folkmoot-backup/old.fm
        systemctl stop folkmoot-backup.timer
        printf '[Timer]\nRandomizedDelaySec=0\nAccuracySec=1\n' |
            systemctl edit --stdin folkmoot-backup.timer
        touch -d '2 days ago' /var/lib/systemd/timers/stamp-folkmoot-backup.timer
        systemctl start folkmoot-backup.timer"""
    system.on("one", after_downtime)
    until(lambda: "old.fm" not in system.on("one", "ls /var/lib/folkmoot-backup"))
    _, second = system.on("one", "ls /var/lib/folkmoot-backup/*").split()
    system.on("one", f"folkmoot snapshot inspect {second}")
    system.on(
        "one", "for _ in $(seq 9); do systemctl start folkmoot-backup; done"
    )  # no start limit


def quorum_loss(system):
    with system.step("lose two of three members"):
        system.install()
        system.run("fm set flags beta on")
        system.wait_healthy()
        for host in "two", "three":
            system.on(host, "systemctl stop folkmoot; rm -r /var/lib/folkmoot/data")
        system.run("fm --timeout 3 set flags lost on", succeeds=False)
    with system.step("recover the survivor"):
        output = system.on("one", f"systemctl stop folkmoot\n{RECOVER} --yes")
        assert output.endswith(f"start it: folkmoot server --config {CONFIG}")
        system.on("one", "systemctl start folkmoot")
        system.wait_healthy(members=1)
        system.start_holder()
    for members, host in (2, "three"), (3, "two"):
        with system.keeping_the_lock(f"{host} rejoins as member {members}", members):
            system.on(host, REJOIN)
    with system.keeping_the_lock("rolling restart with exchanged member IDs"):
        ids = {one["client_address"]: one["node_id"] for one in system.status()["members"]}
        assert (ids["two.example:7400"], ids["three.example:7400"]) == (3, 2)
        system.roll()
    with system.step("restart all servers at once"):
        system.on_each("systemctl stop folkmoot")
        system.on_each("systemctl start folkmoot")
        system.wait_healthy()
        assert system.run("fm get flags beta") == "on"


TESTS = [procedures, quorum_loss]
