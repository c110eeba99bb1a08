"""The shop's WSGI module in Django. Celery completes every fifth order."""

from django.http import JsonResponse
from django.urls import path

import folkmoot
from examples import django_site
from tests.testbeds.applications.sites.tasks import sell_later, shop


def sell(request, order):
    if int(order) % 5 == 0:
        sell_later.delay(order)
        return JsonResponse({}, status=202)
    try:
        return JsonResponse(shop.sell(order))
    except folkmoot.FolkmootError as error:
        return JsonResponse({"error": str(error)}, status=503)


django_site.urlpatterns.append(path("orders/<order>", sell))
app = django_site.application
shop.start_background_work()
