"""Flask: charge each invoice once, with any number of workers.

    FOLKMOOT_URL=shared://./data gunicorn --preload --workers 3 examples.flask_app:app
    curl -X POST localhost:8000/invoices/4711/charge

The cluster is opened at import and shared by all threads. It connects on first use, and each forked
worker gets a separate session. For several hosts, set FOLKMOOT_URL to a cluster's servers.
"""

from typing import Any

from flask import Flask

import folkmoot
import folkmoot.sync

app = Flask(__name__)
cluster = folkmoot.sync.open()
receipts = cluster.map("receipts")


def charge_the_card(invoice: str, token: int) -> str:
    """Pretend to call a payment service.

    A real service must reject a fencing token lower than one that it has seen. It must also ignore
    a repeated invoice, because a worker can crash before it stores the receipt.
    """
    print(f"charged {invoice} with token {token}", flush=True)
    return f"receipt {token}"


@app.post("/invoices/<invoice>/charge")
def charge(invoice: str) -> dict[str, Any]:
    with cluster.lock(f"invoice/{invoice}").hold(timeout=10) as held:
        receipt = receipts.get(invoice)
        if receipt is None:
            receipt = charge_the_card(invoice, held.token)
            receipts.set(invoice, receipt, fence=held)
    return {"invoice": invoice, "receipt": receipt}


@app.errorhandler(folkmoot.FolkmootError)
def unavailable(error: folkmoot.FolkmootError) -> tuple[dict[str, str], int]:
    """Report a Folkmoot error, such as a timeout or a lost lock, so that the caller retries."""
    return {"error": str(error)}, 503
