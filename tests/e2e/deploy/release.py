"""Run the pods of a rendered chart as local processes, with their secrets and volumes."""

import tempfile
from pathlib import Path

from tests.e2e.deploy import chart, files
from tests.e2e.deploy.hosts import Host, start


def project(directory, data):
    """Write a secret as a kubelet does: links into `..data`, which is replaced atomically."""
    directory.mkdir(parents=True, exist_ok=True)
    version = Path(tempfile.mkdtemp(prefix="..", dir=directory))
    for name, text in data.items():
        (version / name).write_text(text)
        (version / name).chmod(0o440)
        if not (directory / name).is_symlink():
            (directory / name).symlink_to(f"..data/{name}")
    (directory / "..data_tmp").symlink_to(version.name)
    (directory / "..data_tmp").replace(directory / "..data")


class Release:
    def __init__(self, network, name, *options, domain="svc"):
        self.network, self.name, self.options, self.domain = network, name, options, domain
        self.data = {}
        """ConfigMaps and Secrets by name."""
        self.hosts = {}
        self.upgrade()

    def upgrade(self, *options):
        """Render with more options. A pod uses them after the next call of `pod`."""
        self.options += options
        self.manifests = chart.render(*self.options, release=self.name)

    def pod(self, workload, name, containers="containers"):
        """Create or update a pod's host, without starting it."""
        spec = files.pod_template(workload)["spec"]
        (container,) = spec[containers]
        program = files.program(name, spec, container, self.data)
        if name not in self.hosts:
            self.hosts[name] = Host(self.network, name, program)
        host = self.hosts[name]
        host.program = program
        volumes = {one["name"]: one for one in spec.get("volumes", [])}
        for mount in container.get("volumeMounts", []):
            self._mount(volumes.get(mount["name"]), host.root / mount["mountPath"].lstrip("/"))
        return host

    def _mount(self, volume, path):
        match volume:
            case {"secret": {"secretName": name, "items": items}}:
                project(path, {one["path"]: self.data[name][one["key"]] for one in items})
            case {"secret": {"secretName": name}}:
                project(path, self.data[name])
            case {"persistentVolumeClaim": {"claimName": name}} if not path.exists():
                claim = self.network.folder / "claims" / name
                claim.mkdir(parents=True, exist_ok=True)
                path.symlink_to(claim)

    def server(self, ordinal, containers="containers"):
        workload = self.manifests["StatefulSet", self.name]
        host = self.pod(workload, f"{self.name}-{ordinal}", containers)
        own = f"{host.name}.{workload['spec']['serviceName']}.{files.NAMESPACE}.{self.domain}"
        host.names = [own, *(name for kind, name in self.manifests if kind == "Service")]
        return host

    def servers(self):
        replicas = self.manifests["StatefulSet", self.name]["spec"]["replicas"]
        return [self.server(ordinal) for ordinal in range(replicas)]

    def client(self, kind, suffix):
        return self.pod(self.manifests[kind, self.name + suffix], self.name + suffix)

    def install(self):
        """Start the servers and run the hooks. Return the admin pod."""
        start(*self.servers())
        assert run(self.client("Job", "-wait")) == 0
        self.data[self.name] = self.manifests["ConfigMap", self.name]["data"]
        return self.client("StatefulSet", "-admin")


def run(host):
    host.start()
    return host.process.wait(90)
