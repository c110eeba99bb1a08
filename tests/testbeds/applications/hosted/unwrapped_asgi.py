from django.core.asgi import get_asgi_application

from tests.testbeds.applications.hosted import work

application = get_asgi_application()
work.start()
