"""The image and the Compose file, under Docker. Each test is a Compose project of its own."""

import re
from contextlib import contextmanager

from tests.testbeds.deploy.deployment import HOLDER, SOURCE, Deployment, until
from tests.testbeds.deploy.manual import DEPLOY
from tests.testbeds.deploy.mistakes import Mistake

BUILD = DEPLOY.line("docker build")
SINGLE = DEPLOY.block("docker run")
RUN = DEPLOY.line("docker run")
UP = DEPLOY.line("compose up --build")
STATUS = DEPLOY.line("compose exec folkmoot-1")
DOWN = DEPLOY.line("compose down")
ROLL = DEPLOY.block("--force-recreate")
DRAIN = '"folkmoot-$node" drain'
LOGS = DEPLOY.line("compose logs")
HOST_URL = DEPLOY.line("folkmoot://127.0.0.1")
PROJECT_URL = DEPLOY.line("folkmoot://folkmoot-1")

NODES = 1, 2, 3
TLS = "FOLKMOOT_TLS_DIRECTORY"
MISTAKES = {
    "image": Mistake("No such image: folkmoot:typo", {"image": "folkmoot:typo"}),
    "setting": Mistake(
        "FOLKMOOT_RAFT_HEARTBEAT_S.*", {"environment": {"FOLKMOOT_RAFT_HEARTBEAT_S": "fast"}}
    ),
    "secret": Mistake("/certs/typo.*", {"environment": {TLS: "/certs/typo"}}),
    "certificate": Mistake("client.*app.*node.*", {"environment": {TLS: "/certs/client-app"}}),
    "owner": Mistake("belongs to uid.*", {"user": "1234:7400"}),
    "memory": Mistake("raise its memory limit", {"mem_limit": "32m"}),
}


class Compose(Deployment):
    host = "docker"
    mistakes = MISTAKES
    refusal = "must not be stopped.*member 3 is down"

    def __init__(self, name):
        super().__init__(name)
        self.files = [f"{SOURCE}/deploy/compose.yaml", "private.yaml", "tls.json"]
        self.holder_options = (
            f"--network {name}_default -v $PWD/certs:/certs "
            f"-e FOLKMOOT_URL={PROJECT_URL} -e {TLS}=/certs/client-app"
        )

    @property
    def prelude(self):
        return f"""export COMPOSE_PROJECT_NAME={self.name} COMPOSE_FILE={":".join(self.files)}
            alias fm='{STATUS.where(" status", "")}'"""

    def boot(self):
        self.testbed("up", "docker")
        self.on("docker", BUILD)

    def set_up(self):
        """Use known certificates, and drop builds and ports so that projects can run together."""
        reset = "{build: !reset null, ports: !reset [], image: folkmoot, pull_policy: never}"
        names = "certs", *(f"folkmoot-{node}" for node in NODES)
        services = ", ".join(f"{name}: {reset}" for name in names)
        self.run(f"""echo 'services: {{{services}}}' >private.yaml
            cp -a /shared/certs .; chgrp -R 7400 certs; chmod -R g+rX certs""")
        mount = {"volumes": [f"{self.directory}/certs:/certs:ro"]}

        def by_variable(node):  # a mistake can change a variable, but not an option
            command = ["server", "--node-id", str(node)]
            return mount | {"command": command, "environment": {TLS: f"/certs/node-{node}"}}

        self._override("tls.json", by_variable)

    def _override(self, name, service):
        self.write(name, {"services": {f"folkmoot-{node}": service(node) for node in NODES}})

    def tear_down(self):
        self.run(f"docker rm --force {self.name}; {DOWN} --volumes --timeout 0")

    @contextmanager
    def mistaken(self, mistake):
        self._override("mistake.json", lambda node: mistake.change)
        self.files.append("mistake.json")
        yield
        self.files.pop()

    def install(self, succeeds=True):
        return self.run(UP, succeeds)

    def roll(self, succeeds=True):
        as_admin = ROLL.where(DRAIN, f"-e {TLS}=/certs/client-admin {DRAIN}")
        by_variable = as_admin.where(' --tls "/certs/node-$node"', "")
        return self.run(by_variable if "tls.json" in self.files else ROLL, succeeds)

    repair_installation, repair_rollout = install, roll

    def diagnose(self):
        return self.run(f"docker compose ps --all; {LOGS} --tail 30")

    @contextmanager
    def member_down(self):
        self.run("docker compose stop folkmoot-3")
        yield
        self.run("docker compose start folkmoot-3")

    def start_holder(self):
        self.run(
            f"docker run -d --name {self.name} --no-healthcheck {self.holder_options} "
            f"-v {HOLDER}:/holder.py --entrypoint python folkmoot /holder.py"
        )
        self.check_lock()

    def holder_output(self):
        return self.run(f"docker logs {self.name} | tail -n 1")


def procedures(system):
    del system.files[1:]  # only the supplied file
    system.holder_options = (
        f"--network host -v {system.name}_certs:/certs "
        f"-e FOLKMOOT_URL={HOST_URL} -e {TLS}=/certs/client-app"
    )
    _single_containers(system)
    with system.step("up"):
        system.install()
        system.run(f"{STATUS}; curl -fsSk -o /dev/null https://127.0.0.1:7420")
        system.start_holder()
    with system.keeping_the_lock("rolling restart"):
        system.roll()
    with system.keeping_the_lock("rolling restart with a member down"), system.member_down():
        assert re.search(system.refusal, system.roll(succeeds=False))
    with system.keeping_the_lock("kill the leader"):
        leader = f"$(docker compose ps -q folkmoot-{system.status()['leader']})"
        system.run("kill -KILL $(docker inspect -f {{.State.Pid}} " + leader + ")")
    with system.step("down keeps the data"):
        system.run(f"fm set settings colour green; {DOWN}; {UP}")
        assert system.run("fm get settings colour") == "green"


def _single_containers(system):
    def state(field):
        return system.run(f"docker inspect -f {{{{.State.{field}}}}} {container}")

    with system.step("a single server"):
        system.run(SINGLE.where(BUILD, ""))
        container = "folkmoot"
        until(lambda: state("Health.Status") == "healthy")
        client = f"{RUN}\nrun --rm --network host -e {TLS}=/certs/client-app folkmoot"
        system.run(f"{client} set settings colour blue; docker restart {container}")
        until(lambda: state("Health.Status") == "healthy")
        assert system.run(f"{client} get settings colour") == "blue"
        system.run(f"docker stop {container}")
        assert state("ExitCode") == "0"
    with system.step("a server that waits to join is alive, and stops when told"):
        join = "server --address 127.0.0.1:7410,127.0.0.1:7400 --join 127.0.0.1:7401"
        container = system.run(f"{RUN.where('-v folkmoot:', '-v ')}\nrun -d folkmoot {join}")
        until(lambda: "joining the cluster at" in system.run(f"docker logs {container}"))
        probe = f"docker exec {container} curl -fsSk https://127.0.0.1:7420/health"
        system.run(f"{probe}/live")
        system.run(f"{probe}/ready", succeeds=False)
        system.run(f"docker stop {container}")
        assert state("ExitCode") == "143"


TESTS = [procedures]
