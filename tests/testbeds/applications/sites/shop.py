"""The shop in the sync API, for Flask, Django and Celery."""

import time

from tests.testbeds.applications.journal import proving, record
from tests.testbeds.applications.sites import TIMEOUT_S, WORK_S


class Shop:
    def __init__(self, cluster):
        self.cluster = cluster
        self.invoices = cluster.map("invoices")
        self.sales = cluster.topic("sales")
        self.settings = cluster.map("settings").cached(timeout=TIMEOUT_S)

    def start_background_work(self):
        self.cluster.election("job").campaign(on_elected=self.job).start()
        self.sales.on_message(self.on_sale)

    def sell(self, order):
        price = self.settings.get("price")
        with self.cluster.lock("till").hold(timeout=TIMEOUT_S) as held:
            record("granted", name="till", token=held.token)
            number = self.invoices.get("last", 0, timeout=TIMEOUT_S) + 1
            time.sleep(WORK_S)
            with proving("till", held):
                entries = {"last": number, str(number): order}
                self.invoices.set_many(entries, fence=held, timeout=TIMEOUT_S)
            record("sold", number=number, order=order)
        record("published", revision=self.sales.publish(order, timeout=TIMEOUT_S))
        return {"number": number, "price": price}

    def job(self, term):
        record("granted", name="job", token=term.token)
        while not term.lost.wait(WORK_S):
            with proving("job", term):
                term.check()
            time.sleep(WORK_S)
            with proving("job", term):
                self.cluster.counter("rounds").add(1, fence=term)
            record("worked")

    def on_sale(self, message):
        record("received", revision=message.revision)
        record("viewed", price=self.settings.get("price"))
