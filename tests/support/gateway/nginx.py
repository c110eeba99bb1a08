"""nginx with the supplied configuration."""

import shutil
import subprocess
from contextlib import contextmanager

from folkmoot.cli.local.ports import free_ports
from folkmoot.settings import certificates
from tests import ROOT

CONFIGURATION = ROOT / "deploy" / "nginx.conf"


@contextmanager
def nginx(directory, gateway_ports, directives=""):
    """Run the supplied configuration on free ports. Yield the one that it listens on."""
    (port,) = free_ports(1)
    text = CONFIGURATION.read_text()
    for old, new in zip((7480, 7481), gateway_ports, strict=True):
        text = text.replace(f":{old}", f":{new}")
    assert "listen 443 " in text
    text = text.replace("listen 443 ", f"listen 127.0.0.1:{port} ")
    certificates.make_authority(directory / "ca", "test")
    issued, _ = certificates.issue(directory / "ca", "node", "1", hosts=["127.0.0.1"])
    shutil.copytree(issued, directory, dirs_exist_ok=True)
    kinds = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
    paths = "".join(f"{kind}_temp_path {directory}/{kind};" for kind in kinds)
    (directory / "nginx.conf").write_text(
        "daemon off; master_process off; pid nginx.pid; error_log stderr; events {}\n"
        f"http {{ access_log off; gzip on; gzip_types application/json; {paths}\n"
        f"{directives}\n{text}}}"
    )
    with subprocess.Popen(["nginx", "-p", directory, "-c", directory / "nginx.conf"]) as child:
        try:
            yield port
        finally:
            child.kill()
