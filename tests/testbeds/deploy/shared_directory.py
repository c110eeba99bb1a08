"""The guide's unit and Compose file: two services that use one `shared://` directory."""

import re
import time
from collections import Counter
from contextlib import contextmanager

from tests.testbeds.deploy.deployment import SHARED, SOURCE, Deployment, until
from tests.testbeds.deploy.manual import Page

UNIT = Page("guide/production.md", "ini").block("[Service]")
COMPOSE = Page("guide/production.md", "yaml").block("services:")
DOCKERFILE = Page("guide/production.md", "dockerfile").block("USER")

SHOP = f"{SOURCE}/tests/testbeds/deploy/shop.py"
URL = "shared:///var/lib/shop/folkmoot"
OTHER = {"web": "worker", "worker": "web"}
STOP_S_MAX = 30
"""Below the 40 s after which the guide's files have a service killed."""


class Services(Deployment):
    """A subclass's prelude defines `$state`, and the shell functions that the tests call."""

    survivor = "web"
    """The service that must keep its locks during the current step."""

    def put(self, name, text):
        (SHARED / self.name).mkdir(exist_ok=True)
        (SHARED / self.name / name).write_text(f"{text}\n")

    def events(self, kind, service=r"\w+"):
        text = self.run(f"grep -s ' {kind}' $state/events || true")
        return re.findall(rf"(?m)^{service} {kind} ?(.*)", text)

    def holder_output(self):
        return self.run(f"""grep -A 40 Traceback $state/events ||
            grep '^{self.survivor} count' $state/events | tail -n 1""")

    def servers(self):
        return int(self.run("grep -c 'serving shared://' $state/folkmoot/.shared/server.log"))

    def diagnose(self):
        return self.run("logs; tail -n 40 $state/events $state/folkmoot/.shared/server.log", None)

    def start(self, service, command="start"):
        """Run a command that starts the service, and wait until it has its locks and a job."""
        starts = len(self.events("started", service))
        self.promptly(f"{command} {service}")
        until(lambda: len(self.events("started", service)) > starts)
        jobs = len(self.events("begin", service))
        until(lambda: len(self.events("begin", service)) > jobs)

    def promptly(self, script):
        began = time.monotonic()
        self.run(script)
        assert time.monotonic() - began < STOP_S_MAX, f"`{script}` was kept waiting"

    @contextmanager
    def disturbing(self, service, title, new_servers):
        """Check that the other service keeps running with its locks, and count the new servers."""
        self.survivor = other = OTHER[service]
        with self.step(f"{title}: {service}"):
            starts, servers = self.events("started", other), self.servers()
            longest_s = self.pause_s or 0
            yield
            self.check_lock()
            self.pause_s = max(self.pause_s, longest_s)
            assert self.events("started", other) == starts
            assert self.servers() - servers in new_servers
            assert f"{other}/mutex" in self.run(f"fm {other} locks")

    def check_jobs(self, repeats_max):
        """Check that every job that has begun ends, and that few enough have begun twice."""
        begun = Counter(self.events("begin"))
        assert begun.total() - len(begun) <= repeats_max, begun
        until(lambda: begun.keys() <= set(self.events("end")))


class Units(Services):
    host = "two"
    prelude = f"""state=/var/lib/shop
        start() {{ systemctl start shop-$1; }}
        stop() {{ systemctl stop shop-$1; ! systemctl is-failed shop-$1; }}
        crash() {{ systemctl kill --signal KILL shop-$1; }}
        redeploy() {{ install {SHOP} /opt/shop/$1.py; systemctl restart shop-$1; }}
        logs() {{ journalctl --unit 'shop-*' --lines 60; }}
        as_root() {{ /opt/folkmoot/bin/folkmoot --url {URL} "${{@:2}}"; }}
        fm() {{ runuser -u shop -- /opt/folkmoot/bin/folkmoot --url {URL} "${{@:2}}"; }}"""

    def set_up(self):
        # The host's own files are on overlayfs, and /volumes is on the disk.
        self.run("""id shop || useradd --system --user-group shop
            mkdir -p /opt/shop /volumes/shop $state; mount --bind /volumes/shop $state
            ln -sfn /opt/folkmoot /opt/shop/venv""")
        self.install(UNIT)

    def install(self, unit):
        for service in OTHER:
            self.put(f"shop-{service}.service", unit.where("worker.py", f"{service}.py"))
            self.run(f"install {SHOP} /opt/shop/{service}.py")
        self.run("cp shop-*.service /etc/systemd/system; systemctl daemon-reload")

    def tear_down(self):
        self.run("""systemctl stop 'shop-*'; systemctl reset-failed; umount $state
            rm -r /volumes/shop $state /opt/shop/venv /etc/systemd/system/shop-*""")


class Containers(Services):
    host = "docker"
    prelude = """state=/var/lib/docker/volumes/${PWD##*/}_state/_data
        field() { docker inspect -f "{{.State.$2}}" $(docker compose ps -aq $1); }
        start() { docker compose up -d $1; }
        stop() { docker compose stop $1; [ $(field $1 ExitCode) = 0 ]; }
        crash() { kill -KILL $(field $1 Pid); }
        redeploy() { docker compose up -d --force-recreate $1; }
        logs() { docker compose logs --tail 30; }
        as_root() { docker compose exec -u 0 $1 folkmoot "${@:2}"; }
        fm() { docker compose exec $1 folkmoot "${@:2}"; }"""

    def set_up(self):
        self.put("compose.yaml", COMPOSE)
        self.put(
            "Dockerfile",
            f"""FROM python:3.13-slim
            COPY --from=folkmoot /opt/folkmoot /opt/folkmoot
            ENV PATH=/opt/folkmoot/bin:$PATH
            COPY *.py /opt/shop/
            {DOCKERFILE}""",
        )
        self.run(f"cp {SHOP} web.py; cp {SHOP} worker.py; docker build -t shop .")

    def tear_down(self):
        self.run("docker compose down --volumes --timeout 0")


def shared(system):
    for service in OTHER:
        system.start(service)
    with system.disturbing("worker", "redeploy the service without the server", {0}):
        system.start("worker", "redeploy")
    for service in OTHER:  # each step moves the server to the other service
        with system.disturbing(service, "stop", {1}):
            system.promptly(f"stop {service}")
        system.start(service)
    for service in OTHER:
        with system.disturbing(service, "redeploy", {1}):
            system.start(service, "redeploy")
    system.check_jobs(repeats_max=0)
    for service in OTHER:
        with system.disturbing(service, "kill", {1}):
            system.start(service, "crash")
    system.check_jobs(repeats_max=2)
    with system.step("the operator's commands"):
        system.run("fm web snapshot save /var/lib/shop/backup.fm")
        assert re.search("ok +file system", system.run("fm web doctor"))
        refusal = system.run("as_root web locks", succeeds=False)
        assert "run as the owner" in refusal
        assert "subdirectory" not in refusal
    with system.step("stop both"):
        system.promptly("stop web & stop worker; wait $!")
        assert "Traceback" not in system.holder_output()


def shared_under_a_shell(system):
    """The shell exits at once on SIGTERM, and systemd then signals no process that starts later."""
    command = re.search("ExecStart=(.*)", UNIT)[1]
    system.install(UNIT.where(command, f"/bin/sh -c '{command}; true'"))
    for service in OTHER:
        system.start(service)
    with system.disturbing("web", "stop", {1}):
        system.promptly("stop web")
    system.start("web")
    with system.disturbing("worker", "a server starts in the stopping unit", {2}):
        # Pausing the other service makes the stopping one start the next server.
        system.promptly("""jobs=$(grep -c 'worker begin' $state/events)
            while [ $(grep -c 'worker begin' $state/events) = $jobs ]; do sleep 0.05; done
            read -r _ server _ <$state/folkmoot/LOCK || true
            systemctl kill --signal STOP shop-web
            systemctl stop --no-block shop-worker; sleep 0.3; kill -KILL $server
            while grep -q "^pid $server " $state/folkmoot/LOCK; do sleep 0.05; done
            systemctl kill --signal CONT shop-web
            stop worker""")
    system.check_jobs(repeats_max=0)
