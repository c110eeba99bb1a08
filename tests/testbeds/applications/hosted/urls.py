import time

from django.http import HttpResponse
from django.urls import path

from tests.testbeds.applications.hosted import uses
from tests.testbeds.applications.journal import record


def index(request):
    uses.pooled_orm()
    return HttpResponse("ok")


def slow(request):
    record("request")
    time.sleep(1.5)
    return HttpResponse("ok")


urlpatterns = [path("", index), path("slow", slow)]
