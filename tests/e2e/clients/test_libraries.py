"""The Go and TypeScript libraries, installed as their READMEs say, against real gateways."""

import json
import os
import re
import shlex
import shutil
import signal
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from urllib.parse import urlsplit

import pytest
from anyio.from_thread import start_blocking_portal

import folkmoot.sync
from folkmoot.cli.local.processes import plan
from folkmoot.primitives.values.json_form import from_form
from folkmoot.testing.servers import three_servers
from tests import ROOT
from tests.support.gateway.harness import process
from tests.support.gateway.nginx import nginx
from tests.support.network.proxy import relay, round_robin
from tests.support.polling import wait_until

pytestmark = pytest.mark.timeout(180)

HERE = Path(__file__).parent
CLIENTS = ROOT / "clients"
TSC = CLIENTS / "typescript/node_modules/.bin/tsc"
NODES = os.environ.get("NODES", "").split()
"""Other versions of Node, as commands or paths. If there are any, Node's tests may not skip."""
OFFLINE = {"GOPROXY": "off", "npm_config_offline": "true"}
TTL_S = 8


def run(line, cwd, **variables):
    env = os.environ | OFFLINE | variables
    done = subprocess.run(["sh", "-ec", line], cwd=cwd, env=env, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def skip_unless_nodes_are_named(reason):
    if NODES:
        pytest.fail(f"NODES is set, so this test must run, but it {reason}")
    pytest.skip(reason)


def readme_block(library, language):
    return re.search(
        rf"(?s)```{language}\n(.*?)```", (CLIENTS / library / "README.md").read_text()
    )[1]


def install(library, first_command, tmp_path_factory):
    """Return an empty project with the library installed, and the clone's copy of the library."""
    clone, project = tmp_path_factory.mktemp("clone"), tmp_path_factory.mktemp(library)
    copy = shutil.copytree(CLIENTS / library, clone / "clients" / library, symlinks=True)
    run(f"{first_command}\n{readme_block(library, 'sh')}", project, CLONE=str(clone))
    return project, copy


@pytest.fixture(scope="module")
def go(tmp_path_factory):
    if not shutil.which("go"):
        pytest.skip("needs go")
    return install("go", "go mod init app", tmp_path_factory)


@pytest.fixture(scope="module")
def typescript(tmp_path_factory):
    if not (shutil.which("node") and shutil.which("npm") and TSC.exists()):
        skip_unless_nodes_are_named("needs node, npm and `npm install --prefix clients/typescript`")
    return install("typescript", "npm init --yes", tmp_path_factory)


@pytest.fixture
def gateway():
    with process("memory://") as (_, http):
        yield str(http.base_url).rstrip("/")


def write_example(library, language, path, gateway):
    path.write_text(readme_block(library, language).replace("http://127.0.0.1:7480", gateway))


def test_go(go, gateway):
    project, library = go
    assert run("gofmt -l . && go vet", library) == ""
    report = run("go test -v -vet=off -parallel=20", library, FOLKMOOT_GATEWAY=gateway)
    assert "--- PASS" in report
    assert "--- SKIP" not in report
    write_example("go", "go", project / "main.go", gateway)
    assert run("go run main.go", project) == "1 <nil>\n"


def test_typescript(typescript, gateway):
    project, library = typescript
    run("node test/client.test.js", library, FOLKMOOT_GATEWAY=gateway)  # `npm pack` compiled it
    write_example("typescript", "ts", project / "main.ts", gateway)
    compile_it = f"{TSC} --strict --skipDefaultLibCheck --module nodenext main.ts"
    assert run(f"{compile_it} && node main.js", project) == "1n\n"


@pytest.fixture(params=["node", *NODES])
def node(request, typescript):
    """The path of each Node to test."""
    path = shutil.which(request.param)
    assert path, f"NODES names {request.param}, which is not installed"
    return os.path.abspath(path)


@pytest.fixture
def https_gateway(gateway, tmp_path):
    """A gateway's URL behind nginx, which retires a connection after 20 requests, not 1,000."""
    if not shutil.which("nginx"):
        skip_unless_nodes_are_named("needs nginx")
    with nginx(tmp_path, [urlsplit(gateway).port] * 2, "keepalive_requests 20;") as port:
        wait_until((tmp_path / "nginx.pid").exists)
        yield f"https://127.0.0.1:{port}"


def run_node_tests(node, name, project, **variables):
    shutil.copy(HERE / name, project)
    report = run(f"{shlex.quote(node)} --test-reporter=tap {name}", project, **variables)
    assert re.search(r"^# pass [1-9]", report, re.MULTILINE), report


def test_typescript_behind_an_http2_proxy(node, typescript, https_gateway, tmp_path):
    variables = {"GATEWAY": https_gateway, "NODE_EXTRA_CA_CERTS": str(tmp_path / "ca.crt")}
    run_node_tests(node, "behind_nginx.mjs", typescript[0], **variables)


def test_typescript_uses_only_the_fetch_that_it_is_given(node, typescript, https_gateway):
    run_node_tests(node, "own_fetch.mjs", typescript[0], GATEWAY=https_gateway)


def build(name, go, typescript):
    """Return the commands of a program's Go and JavaScript versions."""
    shutil.copy(HERE / f"{name}.go", go[0])
    run(f"go build {name}.go", go[0])
    return [go[0] / name], ["node", shutil.copy(HERE / f"{name}.mjs", typescript[0])]


def test_three_languages_read_and_write_the_same_values(go, typescript, tmp_path):
    vectors = json.loads((HERE / "vectors.json").read_bytes())
    values = {f"{n:02}": from_form(one["form"]) for n, one in enumerate(vectors)}
    url, programs = f"shared://{tmp_path}/data", build("copier", go, typescript)
    with folkmoot.sync.open(url) as cluster, process(url) as (_, http):
        cluster.map("python").set_many(values)
        for language, program in zip(("go", "js"), programs, strict=True):
            printed = subprocess.check_output([*program, str(http.base_url)], encoding="utf-8")
            assert printed.splitlines() == [one[language] for one in vectors]
            assert repr(dict(cluster.map(language).items())) == repr(values)


@pytest.fixture
def server():
    """The address of a cluster's only server, so that a client has no other to move to."""
    with start_blocking_portal() as portal:
        node = portal.call(folkmoot.Node, folkmoot.NodeConfig(members=tuple(plan(1, 0))))
        with portal.wrap_async_context_manager(node):
            yield node.client_address


@pytest.mark.skipif(not shutil.which("nginx"), reason="needs nginx")
@pytest.mark.rotating
def test_one_bad_gateway_behind_nginx_costs_no_lock(go, typescript, server, tmp_path):
    programs, ttl_s = build("holder", go, typescript), 10
    with ExitStack() as stack:
        enter = stack.enter_context
        relayed, cut = enter(relay(server))
        urls = f"folkmoot://{server}", f"folkmoot://{relayed}"
        gateways = [enter(process(url)) for url in urls]
        ports = [http.base_url.port for _, http in gateways]
        proxy = f"https://127.0.0.1:{enter(nginx(tmp_path, ports))}"
        trust = dict.fromkeys(("SSL_CERT_FILE", "NODE_EXTRA_CA_CERTS"), str(tmp_path / "ca.crt"))
        holders = []
        for program in programs:
            command, pipe = [*program, proxy], subprocess.PIPE
            untrusting = subprocess.run(
                command, input="", capture_output=True, text=True, timeout=20
            )
            assert re.search("certificate.*applied: no", untrusting.stderr)
            holders.append(
                enter(subprocess.Popen(command, stdin=pipe, stdout=pipe, env=os.environ | trust))
            )
            stack.callback(holders[-1].kill)
        assert [one.stdout.readline() for one in holders] == [b"holding\n"] * 2

        for n, (url, port) in enumerate(zip(urls, ports, strict=True)):
            gateways[n][0].terminate()
            gateways[n][0].wait()
            time.sleep(ttl_s / 5)  # so that a renewal finds it stopped
            gateways[n] = enter(process(url, "--listen", f"127.0.0.1:{port}"))
        gateways[0][0].send_signal(signal.SIGSTOP)
        time.sleep(ttl_s)
        gateways[0][0].send_signal(signal.SIGCONT)
        cut.set()
        time.sleep(ttl_s)

        for name in (f"{language}{n}" for language in ("go", "js") for n in range(10)):
            assert gateways[0][1].get(f"/v1/locks/{name}").json()["holder"], name
        assert [(one.communicate()[0], one.returncode) for one in holders] == [(b"", 0)] * 2


def increment_in_python(url):
    written = []
    with folkmoot.sync.open(url) as cluster, cluster.lock("python") as own:
        total, stop = cluster.counter("total"), cluster.counter("stop")
        while not stop.get():
            with cluster.lock("total-lock") as held:
                written.append(total.get() + 1)
                total.set(written[-1], fence=held)
        stop.add(1, fence=own)
    return written


@pytest.mark.rotating
def test_three_languages_lose_no_update_or_grant_when_the_leader_and_each_gateway_die(
    go, typescript
):
    programs = build("worker", go, typescript)

    with ExitStack() as stack:
        enter = stack.enter_context
        servers = enter(three_servers())
        cluster = enter(folkmoot.sync.open(servers.url))
        total, stop = cluster.counter("total"), cluster.counter("stop")
        gateways = [enter(process(servers.url)) for _ in range(2)]
        ports = [http.base_url.port for _, http in gateways]
        url = enter(round_robin(ports))
        python = enter(ThreadPoolExecutor(1)).submit(increment_in_python, servers.url)
        stack.callback(stop.set, 1)
        children = []
        for program in programs:
            command = [*program, url, str(TTL_S)]
            children.append(enter(subprocess.Popen(command, stdout=subprocess.PIPE, text=True)))
            stack.callback(children[-1].kill)
        first_lines = [child.stdout.readline() for child in children]

        def make_progress():
            total.wait_for(at_least=total.get() + 12, timeout=30)

        servers.kill_leader()
        make_progress()
        gateways[0][0].kill()
        ports[0] = enter(process(servers.url))[1].base_url.port
        make_progress()
        gateways[1][0].kill()
        after_faults = total.get()
        time.sleep(TTL_S)  # a grant that depended on a dead process would end by now
        stop.set(1)
        written = [python.result(30)]
        for line, child in zip(first_lines, children, strict=True):
            assert child.wait(30) == 0
            written.append([*map(int, (line + child.stdout.read()).split())])

        assert stop.get() == 4, "each worker still held its first lock"
        assert sorted(one for values in written for one in values) == [*range(1, total.get() + 1)]
        assert all(values[-1] > after_faults for values in written)
