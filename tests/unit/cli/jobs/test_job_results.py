"""`queue put --keep-result`, `queue result`, and the result of `queue work`."""

import json
import sys

import pytest

import folkmoot.sync


def test_result_prints_the_value_or_says_why_there_is_none(shell, server_url):
    job, cancelled = (shell(f"queue put q {value} --keep-result 60") for value in "ab")
    assert "--wait" in shell(f"queue result q {job}", code=75)
    with folkmoot.sync.open(server_url) as cluster, cluster.queue("q").take() as task:
        task.set_result({"pages": 3})
    assert json.loads(shell(f"queue result q {job} --wait 20")) == {"pages": 3}
    assert json.loads(shell(f"queue result q {job} --json"))["result"] == {"pages": 3}
    shell(f"queue cancel q {cancelled}")
    assert "was discarded" in shell(f"queue result q {cancelled} --wait 20", code=1)


@pytest.mark.slow
@pytest.mark.skipif(sys.platform == "win32", reason="needs a POSIX shell")
@pytest.mark.parametrize(
    ("script", "code", "output"),
    [
        ('echo "$FOLKMOOT_VALUE 2"', 0, "film 2"),
        ("head -c 600000 /dev/zero", 1, "larger than value_bytes_max"),
        (r'printf "\377"', 1, "pass --tagged to `queue work`"),
    ],
)
def test_a_command_writes_its_result_to_a_file(shell, script, code, output):
    job = shell("queue put q film --keep-result 60")
    shell(f"""queue work q --once -- sh -c '{script} > "$FOLKMOOT_RESULT"'""")
    printed = shell(f"queue result q {job}", code=code)
    assert output in printed if code else output == printed
