"""The shop in Flask."""

from examples.flask_app import app, cluster
from tests.testbeds.applications.sites.shop import Shop

shop = Shop(cluster)
shop.start_background_work()
app.post("/orders/<order>")(shop.sell)
