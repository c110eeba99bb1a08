from django.core.wsgi import get_wsgi_application

from tests.applications.hosted import work

application = get_wsgi_application()
work.start()
