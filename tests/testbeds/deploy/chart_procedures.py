"""The procedures of docs/kubernetes.md, and the commands that the chart's errors advise."""

import re

from tests.testbeds.deploy import cert_manager
from tests.testbeds.deploy.deployment import until
from tests.testbeds.deploy.kubernetes import IMAGE, INSTALL, MISTAKES, ROLLED_OUT, SMALL
from tests.testbeds.deploy.manual import KUBERNETES
from tools.deploy_files import objects

SCALE_DOWN = KUBERNETES.block("member remove")
REPLACE_VOLUME = KUBERNETES.block("pvc data-folkmoot-1")
BACK_UP = KUBERNETES.line("create job backup-now")
BACKED_UP = "kubectl wait --for condition=Complete job/backup-now --timeout 3m"
RESTORE = KUBERNETES.block("helm get values")
RESCUE = KUBERNETES.block("pod/rescue")
ENABLE_TLS = KUBERNETES.block("--cascade").where(",tls.certManager.enabled=true", "")
APP_SECRET = KUBERNETES.block("token issue app")
KUSTOMIZE = KUBERNETES.block("apply -k")
BACKUPS = "/var/lib/folkmoot-backup"
IN_ADMIN = "kubectl exec folkmoot-admin-0 --"


def _advice(error):
    return re.findall("`(kubectl [^`]+)`", error)


def _mistype_the_image(system):
    system.upgrade("image.tag=typo")
    for pod in "folkmoot-2", "folkmoot-admin-0":
        command = f"kubectl describe pod {pod}"
        until(lambda c=command: re.search(MISTAKES["image"].cause, system.run(c, None)))


def released(system):
    with system.step("install the released chart and image"):
        system.run(f"cd /shared/release; {INSTALL} --set {SMALL},image.tag=released")
        system.wait_rolled_out()
        system.start_holder()
    with system.keeping_the_lock("roll a wrong upgrade back to the released chart"):
        _mistype_the_image(system)
        system.repair_rollout()
    with system.keeping_the_lock("correct a wrong upgrade"):
        _mistype_the_image(system)
        system.upgrade("image.tag=v1")
        system.wait_rolled_out()
    with system.keeping_the_lock("roll back"):
        _mistype_the_image(system)
        system.repair_rollout()


def advice(system):
    with system.step("correct the storage class"):
        system.run(f"{INSTALL} --set {SMALL},persistence.storageClass=typo --timeout 5s", False)
        (start_over,) = _advice(system.upgrade("persistence.storageClass=", succeeds=False))
        system.run(start_over)
        system.repair_installation()
        system.start_holder()
    with system.keeping_the_lock("upgrade the member that is down first"):
        system.break_pod("folkmoot-0")
        system.upgrade("service.annotations.restarts=nothing")
        _, pause, resume = _advice(system.upgrade("logLevel=debug", succeeds=False))
        system.run(pause)
        assert "rollout is paused" in system.upgrade("logLevel=debug")
        system.run(resume)
        system.wait_rolled_out()
    with system.step("correct a mistake that reached all servers"):
        system.run("fm set settings colour blue; kubectl delete pod holder")
        system.upgrade("image.tag=typo")
        # kubectl can wait forever for a deleted pod that the StatefulSet has already replaced.
        servers = "pods -l app.kubernetes.io/name=folkmoot"
        system.run(f"kubectl delete {servers} --wait=false")
        images = f"kubectl get {servers} -o jsonpath='{{.items[*].spec.containers[0].image}}'"
        until(lambda: system.run(images).split() == [f"{IMAGE}:typo"] * 3)
        system.repair_installation()
        assert system.run("fm get settings colour") == "blue"


def members(system):
    system.values += ",spread.nodes=preferred"  # five servers share three nodes
    system.install()
    system.start_holder()
    with system.keeping_the_lock("scale up", members=5):
        system.upgrade("replicas=5")
        system.wait_rolled_out()
    with system.keeping_the_lock("scale down"):
        assert "still a member" in system.upgrade("replicas=3", succeeds=False)
        for ordinal in 4, 3:
            node = system.node_id(f"folkmoot-{ordinal}")
            system.run(SCALE_DOWN.where("4", ordinal).where("NODE", node))
    with system.keeping_the_lock("replace a volume"):
        system.run(REPLACE_VOLUME)
        system.wait_rolled_out()
        assert system.node_id("folkmoot-1") > 5


def backups(system):
    system.run("""folkmoot certs issue client backup; folkmoot keyring init cluster.keys
        kubectl create secret generic folkmoot-backup-tls --from-file certs/client-backup
        kubectl create secret generic vault --from-file cluster.keys""")
    system.values += ",backup.enabled=true,backup.keep=2"
    system.install()

    def back_up():
        system.run(f"{BACK_UP}; {BACKED_UP}; kubectl delete job backup-now")
        return system.run(f"{IN_ADMIN} ls {BACKUPS} | grep fm").split()

    def token():
        return int(system.run("fm lock it -- printenv FOLKMOOT_TOKEN"))

    with system.step("back up, and delete only old backups"):
        old = ["folkmoot-20000101T000000Z.fm", "folkmoot-20010101T000000Z.fm", "manual.fm"]
        system.run(f"{IN_ADMIN} env -C {BACKUPS} touch {' '.join(old)}; fm set flags beta on")
        previous, file, manual = back_up()
        assert [previous, manual] == old[1:]
    with system.step("restore"):
        system.run("fm set flags beta off")
        last_token = token()
        system.run(RESTORE.where("FILE", file).where("INDEX", system.status()["commit_index"]))
        system.wait_rolled_out()
        system.wait_healthy()
        assert system.run("fm get flags beta") == "on"
        assert token() > last_token
    with system.step("back up with encryption"):
        (public,) = re.findall(r"public-\S+", system.run("folkmoot keyring show cluster.keys"))
        system.upgrade(f"backup.encryptFor={public}")
        _, encrypted, _ = back_up()
    with system.step("rescue a survivor's data"):
        system.run(f"""helm uninstall folkmoot --cascade foreground --wait
            sed -i 's,{IMAGE},&:v1,' deploy/helm/examples/rescue.yaml
            {RESCUE}
            folkmoot snapshot inspect rescue.fm""")
    with system.step("correct a restore"):
        start = "\n".join(RESTORE.where("1h", "5s").where("INDEX", last_token).splitlines()[3:-1])
        assert "INSTALLATION FAILED" in system.run(start, succeeds=False)
        assert "has not completed" in system.upgrade("restore.file=", succeeds=False)
        system.upgrade(f"restore.file={encrypted},restore.keyringSecret=vault,keyringSecret=vault")
        system.wait_rolled_out()
        assert system.run("fm get flags beta") == "on"


def gateway(system):
    def add(scheme, options=""):
        system.run("kubectl rollout status deployment/folkmoot-gateway")
        url = f"{scheme}://folkmoot-gateway.{system.name}.svc:7480/v1/counters/visits/add"
        return system.run(
            f"{IN_ADMIN} curl -fs --retry 5 --retry-all-errors -X POST {options} {url}"
        )

    def issue_certificates():
        cert_manager.issue_all(manifests, secrets)
        for name, data in secrets.items():
            system.apply("Secret", name, stringData=data)

    with system.step("without TLS"):
        system.values += ",gateway.enabled=true,gateway.replicas=1"
        template = f"{INSTALL.where('install', 'template')} --set {system.values}"
        manifests, secrets = objects(system.run(f"{template},tls.certManager.enabled=true")), {}
        system.values += ",tls.enabled=false"
        system.install()
        assert add("http") == '{"value":1}'
    with system.step("enable TLS, with certificates like those of cert-manager"):
        issue_certificates()
        assert "needs downtime" in system.upgrade("tls.enabled=true", succeeds=False)
        system.run(ENABLE_TLS)
        system.wait_rolled_out()
        token = system.run("fm token issue app --full-access")
        options = f"--cacert /etc/folkmoot/tls/ca.crt --oauth2-bearer {token}"
        assert add("https", options) == '{"value":2}'
        system.start_holder()
    with system.keeping_the_lock("renew the certificates and the CA"):
        issue_certificates()
        shown = "kubectl exec folkmoot-0 -- curl -sk -w %{certs} https://localhost:7420/health/live"
        until(lambda: secrets["folkmoot-tls"]["tls.crt"].strip() in system.run(shown))
    with system.step("sidecar"):
        system.run(f"""{APP_SECRET}
            sed 's,{IMAGE},&:v1,' deploy/helm/examples/gateway-sidecar.yaml | kubectl apply -f -
            kubectl rollout status deployment/app""")
        until(lambda: int(system.run("fm counter visits")) > 2)


def access(system):
    """Follow the comments on access control in values.yaml."""

    def scrape():
        """Request the metrics as the ServiceMonitor specifies, and return the HTTP status."""
        (endpoint,) = manifests["ServiceMonitor", "folkmoot"]["spec"]["endpoints"]
        ports = manifests["Service", "folkmoot-members"]["spec"]["ports"]
        (port,) = [one["port"] for one in ports if one["name"] == endpoint["port"]]
        tls, options = endpoint["tlsConfig"], f"--connect-to ::folkmoot-0.folkmoot-members:{port}"
        keys = {
            "cacert": tls["ca"]["secret"],
            "cert": tls["cert"]["secret"],
            "key": tls["keySecret"],
        }
        for option, key in keys.items():
            text = secrets[key["name"]][key["key"]]
            system.run(f"{IN_ADMIN} sh -c 'echo \"{text}\" >/tmp/{option}'")
            options += f" --{option} /tmp/{option}"
        url = f"{endpoint['scheme']}://{tls['serverName']}{endpoint['path']}"
        return system.run(f"{IN_ADMIN} curl -s -o /dev/null -w %{{http_code}} {options} {url}")

    with system.step("turn access control on"):
        system.values += ",replicas=1,backup.enabled=true"
        template = f"{INSTALL.where('install', 'template')} --set {system.values}"
        operators = "tls.certManager.enabled=true,serviceMonitor.enabled=true"
        manifests, secrets = objects(system.run(f"{template},{operators}")), {}
        cert_manager.issue_all(manifests, secrets)
        for name, data in secrets.items():
            system.apply("Secret", name, stringData=data)
        system.install()
        system.run("fm access on")
    with system.step("scrape the metrics"):
        assert scrape() == "403"
        system.run("fm access allow prometheus folkmoot/metrics read")
        assert scrape() == "200"
    with system.step("back up and upgrade"):
        system.run(f"fm access allow backup '*' admin; {BACK_UP}; {BACKED_UP}")
        system.upgrade("logLevel=debug")
        system.wait_rolled_out()


def ipv6(system):
    """The pods have only IPv4 addresses, so this checks the listeners on loopback."""
    values = (
        f"{SMALL},ipv6=true,replicas=1,tls.enabled=false,gateway.enabled=true,gateway.replicas=1"
    )
    with system.step("listen on IPv6"):
        system.run(f"{INSTALL} --no-hooks --set {values}")
        for pod, path in (
            ("folkmoot-0", "7420/health/ready"),
            ("deploy/folkmoot-gateway", "7480/healthz"),
        ):
            command = f"kubectl exec {pod} -- curl -s -o /dev/null -w %{{http_code}} [::1]:{path}"
            until(lambda c=command: system.run(c, None) == "200")


def kustomize(system):
    with system.step("apply"):
        system.run("sed -i 's/newTag: .*/newTag: v1/' deploy/kubernetes/kustomization.yaml")
        system.run(KUSTOMIZE)
        system.wait_healthy()


def nodes(system):
    system.install()
    system.start_holder()
    with system.keeping_the_lock("a second drain waits for the first server"):
        drain = "kubectl drain --pod-selector app.kubernetes.io/name=folkmoot"
        try:
            system.run(f"{drain} node2")
            assert "disruption budget" in system.run(f"{drain} node3 --timeout 4s", succeeds=False)
        finally:
            system.run("kubectl uncordon node2 node3")
        system.run(ROLLED_OUT)
    with system.keeping_the_lock("power loss of the leader's node"):
        listing = system.run("kubectl get pods --field-selector spec.nodeName=node3 -o name")
        (pod,) = re.findall(r"folkmoot-\d", listing)
        system.run(f"fm leader transfer {system.node_id(pod)}")
        system.testbed("poweroff", "node3")
        system.check_lock()
        system.testbed("poweron", "node3")


TESTS = [released, backups, advice, gateway, members, access, kustomize, ipv6]
EXCLUSIVE = [nodes]
"""These disturb every namespace, so they run alone."""
