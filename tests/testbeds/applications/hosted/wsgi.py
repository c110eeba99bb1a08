from django.core.wsgi import get_wsgi_application

from tests.testbeds.applications.hosted import work

application = get_wsgi_application()
work.start()
