from django.core.asgi import get_asgi_application

from folkmoot.integrations.asgi import with_shutdown
from tests.testbeds.applications.hosted import work

application = with_shutdown(get_asgi_application())
work.start()
