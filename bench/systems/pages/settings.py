"""The middleware and the templates of `startproject`, with persistent connections."""

# pyright: basic

from typing import Final

import django
from django.conf import settings

APP: Final = "bench.systems.pages"
APPS: Final = [*(f"django.contrib.{name}" for name in ("auth", "contenttypes", "sessions", "messages")), APP]
MIDDLEWARE: Final = [
    "django.middleware.security.SecurityMiddleware",
    "django.contrib.sessions.middleware.SessionMiddleware",
    "django.middleware.common.CommonMiddleware",
    "django.middleware.csrf.CsrfViewMiddleware",
    "django.contrib.auth.middleware.AuthenticationMiddleware",
    "django.contrib.messages.middleware.MessageMiddleware",
    "django.middleware.clickjacking.XFrameOptionsMiddleware",
]
CONTEXT_PROCESSORS: Final = [
    "django.template.context_processors.request",
    "django.contrib.auth.context_processors.auth",
    "django.contrib.messages.context_processors.messages",
]


def set_up(database: dict[str, object]) -> None:
    templates = {
        "BACKEND": "django.template.backends.django.DjangoTemplates",
        "APP_DIRS": True,
        "OPTIONS": {"context_processors": CONTEXT_PROCESSORS},
    }
    settings.configure(
        ALLOWED_HOSTS=["127.0.0.1"],
        DATABASES={"default": database | {"CONN_MAX_AGE": None}},
        DEBUG_PROPAGATE_EXCEPTIONS=True,  # A worker that fails must print why.
        DEFAULT_AUTO_FIELD="django.db.models.BigAutoField",
        INSTALLED_APPS=APPS,
        MIDDLEWARE=MIDDLEWARE,
        # Creating the tables from the models is quicker than migrating them.
        MIGRATION_MODULES={app.rpartition(".")[2]: None for app in APPS},
        ROOT_URLCONF=f"{APP}.views",
        SECRET_KEY="only for the benchmark",
        TEMPLATES=[templates],
        TIME_ZONE="UTC",
    )
    django.setup()
