"""Repeats the tests of `folkmoot.runtime.system` on the file systems that containers use."""

import shutil
import subprocess
import sys

import pytest

from tests import ROOT

MOUNTS = {
    "tmpfs": "mount -t tmpfs tmpfs top",
    "overlay": "mount -t overlay -o lowerdir=lower,upperdir=upper,workdir=work overlay top",
}
TESTS = (
    "tests/unit/runtime/system",
    "tests/e2e/shared/test_process_proof.py",
    "tests/e2e/shared/test_process_lifetime.py::"
    "test_a_stalled_holder_keeps_its_lock_until_it_is_killed",
    "tests/e2e/shared/test_workers.py::"
    "test_a_worker_keeps_its_lock_while_stopped_and_loses_it_when_killed",
)


@pytest.mark.slow
@pytest.mark.rotating
@pytest.mark.parametrize("kind", MOUNTS)
def test_the_system_layer_works_on(kind, tmp_path):
    # The layers are in memory, because `tmp_path` may itself be on overlayfs.
    script = f"""(mount -t tmpfs tmpfs "$0"; cd "$0"; mkdir lower upper work top; {MOUNTS[kind]})
        exec "$@" """
    mounted = "unshare", "--mount", "sh", "-ec", script, tmp_path
    if not shutil.which("unshare") or subprocess.run([*mounted, "true"]).returncode:
        pytest.skip(f"needs the right to mount {kind}")
    command = sys.executable, "-m", "pytest", "-q", f"--basetemp={tmp_path}/top/tests", *TESTS
    done = subprocess.run([*mounted, *command], cwd=ROOT, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
