"""The Go and TypeScript libraries, installed as their READMEs say, against real gateways."""

import os
import re
import shutil
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import pytest

import folkmoot.sync
from folkmoot.testing.servers import three_servers
from tests.clients.proxy import round_robin
from tests.gateway.support import process

pytestmark = [pytest.mark.e2e, pytest.mark.timeout(180)]

HERE = Path(__file__).parent
CLIENTS = HERE.parents[1] / "clients"
TSC = CLIENTS / "typescript/node_modules/.bin/tsc"
OFFLINE = {"GOPROXY": "off", "npm_config_offline": "true"}
TTL_S = 8


def run(line, cwd, **variables):
    env = os.environ | OFFLINE | variables
    done = subprocess.run(["sh", "-ec", line], cwd=cwd, env=env, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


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
        pytest.skip("needs node, npm and `npm install --prefix clients/typescript`")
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
    write_example("typescript", "ts", project / "main.mts", gateway)
    compile_it = f"{TSC} --strict --skipDefaultLibCheck --module nodenext main.mts"
    assert run(f"{compile_it} && node main.mjs", project) == "1n\n"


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


def test_three_languages_lose_no_update_or_grant_when_the_leader_and_each_gateway_die(
    go, typescript
):
    shutil.copy(HERE / "worker.go", go[0])
    run("go build worker.go", go[0])
    programs = [go[0] / "worker"], ["node", shutil.copy(HERE / "worker.mjs", typescript[0])]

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
