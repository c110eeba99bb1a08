"""The Helm chart on three nodes. Each test has a namespace of its own."""

import re
from contextlib import contextmanager

from tests.testbeds.deploy.deployment import HOLDER, SOURCE, Deployment
from tests.testbeds.deploy.manual import KUBERNETES
from tests.testbeds.deploy.mistakes import Mistake

ALIAS = KUBERNETES.line("alias fm")
SECRETS = KUBERNETES.block("certs init")
INSTALL = KUBERNETES.line("image.repository=").where("--set tls.certManager.enabled=true", "")
UPGRADE = KUBERNETES.line("image.tag=v2").where("--set image.tag=v2", "")
ROLLED_OUT = KUBERNETES.block("image.tag=v2").splitlines()[-1]
ROLLBACK = KUBERNETES.line("helm rollback folkmoot")
DIAGNOSE = KUBERNETES.block("kubectl describe")

IMAGE = "registry.example/folkmoot"
SMALL = "dnsCacheSeconds=3,resources.requests.cpu=100m,resources.requests.memory=16Mi"
"""Values that suit the testbed's DNS cache, and let many releases share its nodes."""
MISTAKES = {
    "image": Mistake('pull image "[^"]*:typo"', "image.tag=typo"),
    "setting": Mistake("heartbeat_s[^=].*", "config.raft.heartbeat_s=1h"),
    "secret": Mistake('secret "typo" not found', "tls.secretName=typo,admin.secretName=typo"),
    "certificate": Mistake("client.*admin.*node.*", "tls.secretName=folkmoot-admin-tls"),
    "owner": Mistake(
        "belongs to uid.*",
        "podSecurityContext.runAsUser=1234,podSecurityContext.runAsGroup=0,"
        "podSecurityContext.fsGroup=null",
    ),
    "memory": Mistake("raise its memory limit", "resources.limits.memory=32Mi"),
}


class Kubernetes(Deployment):
    mistakes = MISTAKES
    refusal = "would cost the quorum"
    prelude = f"export KUBECONFIG=$PWD/kubeconfig\n{ALIAS}"
    values = SMALL

    def boot(self):
        images = f"""docker tag folkmoot {IMAGE}:v1
            docker build -t {IMAGE}:released /shared/release
            docker save --output /shared/folkmoot.tar {IMAGE}:v1 {IMAGE}:released"""
        self.on("docker", images)
        self.testbed("up", "kubernetes")

    def set_up(self):
        self.run(f"""cp /shared/kubeconfig /shared/api.crt .; cp -r {SOURCE}/deploy .
            kubectl create namespace {self.name}
            kubectl label namespace {self.name} pod-security.kubernetes.io/enforce=restricted
            kubectl config set-context --current --namespace {self.name}
            {SECRETS}""")

    def tear_down(self):
        self.run(f"kubectl delete namespace {self.name} --wait=false")

    @contextmanager
    def mistaken(self, mistake):
        self.values = f"{SMALL},{mistake.change}"
        yield
        self.values = SMALL

    def _helm(self, verb):
        return f"{INSTALL.where('install', verb)} --set {self.values}"

    def install(self, succeeds=True):
        output = self.run(self._helm("install") + ("" if succeeds else " --timeout 5s"), succeeds)
        if succeeds:
            self.wait_rolled_out()
        return output

    def upgrade(self, values, succeeds=True):
        return self.run(f"{UPGRADE} --set {values}", succeeds)

    def wait_rolled_out(self):
        self.run(f"{ROLLED_OUT}; {ROLLED_OUT}-admin")

    def repair_installation(self):
        self.run(self._helm("upgrade"))
        self.wait_rolled_out()

    def roll(self, succeeds):
        return self.run(f"{self._helm('upgrade')}; {ROLLED_OUT} --timeout 5s", succeeds)

    def repair_rollout(self):
        self.run(ROLLBACK)
        self.wait_rolled_out()

    def diagnose(self):
        return self.run(DIAGNOSE, None)

    def break_pod(self, pod):
        """Stop a server until its pod is replaced."""
        self.run(f"""kubectl set image pod/{pod} folkmoot={IMAGE}:absent
            kubectl wait --for condition=Ready=false pod/{pod} --timeout 2m""")

    @contextmanager
    def member_down(self):
        self.break_pod("folkmoot-0")
        yield
        self.run("kubectl delete pod folkmoot-0")

    def node_id(self, pod):
        return int(re.search(rf"(?m)^(\d+)\t.*{pod}\.", self.run("fm member ls"))[1])

    def start_holder(self):
        container = {
            "name": "holder",
            "image": f"{IMAGE}:v1",
            "command": ["python", "-c", self.run(f"cat {HOLDER}")],
            "env": [
                {"name": "FOLKMOOT_URL", "value": f"folkmoots://folkmoot.{self.name}.svc"},
                {"name": "FOLKMOOT_TLS_DIRECTORY", "value": "/tls"},
            ],
            "resources": {"requests": {"cpu": "50m"}},
            "securityContext": {
                "allowPrivilegeEscalation": False,
                "capabilities": {"drop": ["ALL"]},
            },
            "volumeMounts": [{"name": "tls", "mountPath": "/tls"}],
        }
        secret = {"secretName": "folkmoot-admin-tls", "defaultMode": 0o440}
        spec = {
            "nodeName": "node1",
            "restartPolicy": "Never",
            "terminationGracePeriodSeconds": 1,
            "securityContext": {
                "runAsNonRoot": True,
                "fsGroup": 7400,
                "seccompProfile": {"type": "RuntimeDefault"},
            },
            "containers": [container],
            "volumes": [{"name": "tls", "secret": secret}],
        }
        self.apply("Pod", "holder", spec=spec)
        self.run("kubectl wait --for condition=Ready pod/holder --timeout 2m")
        self.check_lock()

    def apply(self, kind, name, **fields):
        self.write(
            "new.json", {"apiVersion": "v1", "kind": kind, "metadata": {"name": name}} | fields
        )
        self.run("kubectl apply -f new.json")

    def holder_output(self):
        return self.run("kubectl logs holder >log; grep -A99 Traceback log || tail -n 1 log")
