"""Feature flags: three web workers follow a typed flag without a request to the cluster per read.

    folkmoot up
    export FOLKMOOT_URL=folkmoot://127.0.0.1:7400
    gunicorn --preload --workers 3 examples.feature_flags:app
    folkmoot set --type json flags checkout '{"enabled": true, "percent": 25}'
    curl localhost:8000/checkout/7

You can also edit the flag in the web console. Requires Flask, gunicorn and pydantic.
"""

import os

from flask import Flask
from pydantic import BaseModel, Field

import folkmoot
import folkmoot.sync


class Rollout(BaseModel, frozen=True):
    """A frozen model is decoded once per change, not once per read."""

    enabled: bool = False
    percent: int = Field(default=100, ge=0, le=100)


OFF = Rollout()

app = Flask(__name__)
cluster = folkmoot.sync.open()
# Each worker loads the view on first use. It survives `folkmoot resource delete flags`.
flags = cluster.map("flags", Rollout).cached(timeout=5, follow=True)


@app.get("/checkout/<int:user>")
def checkout(user: int) -> dict[str, object]:
    try:
        rollout = flags.get("checkout", OFF)
    except folkmoot.FolkmootError as error:  # the flag is invalid, or the view could not load
        app.logger.warning("using the default: %s", error)
        rollout = OFF
    return {"new": rollout.enabled and user % 100 < rollout.percent, "worker": os.getpid()}
