"""Render the chart for a test."""

from functools import cache

from tools import chart

render = cache(chart.render)
PRODUCTION = f"--values={chart.PRODUCTION}"
WORKLOADS = {"StatefulSet", "Job", "CronJob", "Deployment"}
