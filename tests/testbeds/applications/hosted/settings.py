import os

SECRET_KEY = "for tests only"
ALLOWED_HOSTS = ["127.0.0.1"]
INSTALLED_APPS = ["folkmoot.integrations.django", __package__]
ROOT_URLCONF = f"{__package__}.urls"
WSGI_APPLICATION = f"{__package__}.wsgi.application"
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"

_DATABASE = {
    "ENGINE": "django.db.backends.postgresql",
    "NAME": "postgres",
    "USER": "me",
    "HOST": "127.0.0.1",
    "PORT": os.environ["DATABASE_PORT"],
}
DATABASES = {
    "default": {**_DATABASE, "CONN_MAX_AGE": 600},
    # The campaign keeps one connection for its term. Any other thread that kept one after its call
    # would starve the rest.
    "pooled": {**_DATABASE, "OPTIONS": {"pool": {"min_size": 2, "timeout": 20}}},
}
