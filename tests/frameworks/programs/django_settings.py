"""The settings of the Django project."""

SECRET_KEY = "test"
ALLOWED_HOSTS = ["127.0.0.1"]
INSTALLED_APPS = ["tests.frameworks.programs"]
ROOT_URLCONF = "tests.frameworks.programs.django_service"
DEBUG = True
