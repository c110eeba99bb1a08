"""A Django site with background jobs, in one file.

    export FOLKMOOT_URL=shared://./data
    python examples/django_site.py migrate
    python examples/django_site.py runserver
    python examples/django_site.py work                    runs the jobs; start any number
    curl -X POST localhost:8000/users/ann                  adds a user, and a job to welcome them
    python examples/django_site.py runleader jobs tick     start several: only one ticks

In a full project, `work` and `tick` are management commands, and FOLKMOOT_URL can be a setting.
"""

import os
import signal
import sys
import time

from django.conf import settings
from django.contrib.auth import get_user_model
from django.core.management import execute_from_command_line
from django.core.wsgi import get_wsgi_application
from django.db import transaction
from django.http import HttpRequest, JsonResponse
from django.urls import path
from django.views.decorators.http import require_POST

from folkmoot.integrations.django import cluster
from folkmoot.sync import Task

if not settings.configured:
    database = os.environ.get("DATABASE", "db.sqlite3")
    settings.configure(
        ROOT_URLCONF=__name__,
        INSTALLED_APPS=[
            "django.contrib.auth",
            "django.contrib.contenttypes",
            "folkmoot.integrations.django",
        ],
        DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": database}},
        ALLOWED_HOSTS=["*"],
        SECRET_KEY=os.environ.get("SECRET_KEY", "for the example only"),
    )

application = get_wsgi_application()
User = get_user_model()
welcomes = cluster().queue("welcomes", int)


def visit(request: HttpRequest) -> JsonResponse:
    """Count a visit, across all web workers."""
    return JsonResponse({"visits": cluster().counter("visits").add(1)})


@require_POST
@transaction.atomic
def sign_up(request: HttpRequest, name: str) -> JsonResponse:
    user = User.objects.create_user(name)
    # Enqueue after the commit. Otherwise a worker could take the job before the user exists.
    transaction.on_commit(lambda: welcomes.put(user.pk, timeout=5))
    return JsonResponse({"id": user.pk})


urlpatterns = [path("", visit), path("users/<name>", sign_up)]


def welcome(job: Task[int]) -> None:
    print(f"welcome, {User.objects.get(pk=job.value).username}", flush=True)


def work() -> None:
    """Run jobs until SIGTERM or Ctrl-C, and then let the running ones finish."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    with welcomes.worker(welcome, concurrency=4, ttl=60) as worker:
        worker.wait()


def tick() -> None:
    while True:
        print(f"tick {cluster().counter('ticks').add(1)} by {os.getpid()}", flush=True)
        time.sleep(0.2)


if __name__ == "__main__":
    commands = {("work",): work, ("tick",): tick}
    commands.get(tuple(sys.argv[1:]), execute_from_command_line)()
