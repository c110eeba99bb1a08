"""What `doctor` and `check` report about a cursor that falls behind."""

import json
from pathlib import Path

from folkmoot.primitives.messaging import _backlog


def test_doctor_and_check_name_a_cursor_that_is_far_behind(shell, application, monkeypatch):
    def findings_after(count):
        for _ in range(count):
            topic.publish("order")
        found = json.loads(shell("--json doctor", code=None))
        findings = [(one["state"], one["text"]) for one in found if "cursor" in one["text"]]
        checked = json.loads(shell("--json check", code=None))
        problems = [(checked["state"], text) for text in checked["problems"] if "cursor" in text]
        assert problems == findings
        return findings

    monkeypatch.setattr(_backlog, "BACKLOG_MAX", 8)
    topic = application.topic("orders", count=1)
    with topic.cursor("billing"):
        pass
    assert findings_after(2) == []
    [(state, text)] = findings_after(1)
    assert state == "WARNING"
    assert text.startswith("topic 'orders': cursor 'billing' is 3 messages behind")
    assert [state for state, _ in findings_after(5)] == ["CRITICAL"]
    shell("debug report.json")
    assert "billing" not in Path("report.json").read_text()
    assert "1 topic(s) refuse publish()" in Path("report.json").read_text()
    topic.delete_cursor("billing")
    assert findings_after(0) == []
