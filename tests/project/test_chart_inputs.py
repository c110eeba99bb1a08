"""The chart has the project's version, alerts and settings. Runs without helm."""

from tools import chart


def test_generated_inputs_are_current():
    for path, text in chart.generated_inputs():
        assert path.read_text() == text, f"{path}: run `python -m tools.chart`"
