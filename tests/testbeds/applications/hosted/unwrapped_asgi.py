from django.core.asgi import get_asgi_application

from tests.applications.hosted import work

application = get_asgi_application()
work.start()
