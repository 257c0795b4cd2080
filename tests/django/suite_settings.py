"""The settings for Django's own tests, and those of them that cannot pass."""

from unittest import expectedFailure

from django.test.runner import DiscoverRunner
from django.test.utils import iter_test_cases

EXCLUDED = {}
"""By their reasons. They still run, and must fail, so that this list cannot become outdated."""


class Runner(DiscoverRunner):
    def build_suite(self, *arguments, **options):
        suite = super().build_suite(*arguments, **options)
        excluded = {name for names in EXCLUDED.values() for name in names}
        for test in iter_test_cases(suite):
            if test.id() in excluded:
                expectedFailure(test)
        return suite


# A cluster has one database, so the second alias is a plain one.
DATABASES = {"default": {"ENGINE": "totora.django"}, "other": {"ENGINE": "django.db.backends.sqlite3"}}
TEST_RUNNER = f"{__name__}.Runner"

# Django's tests expect these.
DEFAULT_AUTO_FIELD = "django.db.models.AutoField"
PASSWORD_HASHERS = ["django.contrib.auth.hashers.MD5PasswordHasher"]
SECRET_KEY = "django_tests_secret_key"
USE_TZ = False
