"""The settings for Django's own tests, and those of them that cannot pass."""

from functools import partial
from unittest import expectedFailure

import django
from django.test.runner import DiscoverRunner
from django.test.utils import iter_test_cases

EXCLUDED = {
    "They expect the names of files, but tests get a temporary node.": (
        "backends.sqlite.test_creation.TestDbSignatureTests.test_custom_test_name",
        "backends.sqlite.test_creation.TestDbSignatureTests.test_get_test_db_clone_settings_name",
    ),
    "They change a limit with `setlimit`, which a connection refuses (Django 6).": (
        "backends.sqlite.test_features.FeaturesTests.test_max_query_params_respects_variable_limit",
        "backends.sqlite.test_operations.SQLiteOperationsTests.test_bulk_batch_size_respects_variable_limit",
        "backends.sqlite.tests.LastExecutedQueryTest.test_parameter_count_exceeds_variable_or_column_limit",
    ),
    "It is for parallel tests, which are refused (Django 6).": (
        "backends.sqlite.test_creation.TestDbSignatureTests.test_setup_worker_connection_respects_test_database_name",
    ),
    "It expects a trial of JSON in a transaction, which would make the writers of the cluster wait.": (
        "backends.sqlite.test_features.FeaturesTests.test_supports_json_field_operational_error",
    ),
}
"""By their reasons. They still run, and must fail, so that this list cannot become outdated."""

SKIPPED = {
    "backends.base.test_base.DatabaseWrapperTests.test_release_memory_without_garbage_collection": (
        "It counts the garbage of all threads, so it sometimes finds that of the node's timers."
    )
}


class Runner(DiscoverRunner):
    def build_suite(self, *arguments, **options):
        suite = super().build_suite(*arguments, **options)
        excluded = {name for names in EXCLUDED.values() for name in names}
        for test in iter_test_cases(suite):
            if test.id() in excluded:
                expectedFailure(test)
            elif reason := SKIPPED.get(test.id()):
                test.setUp = partial(test.skipTest, reason)
        return suite


# A cluster has one database, so the second alias is a plain one.
DATABASES = {"default": {"ENGINE": "totora.django"}, "other": {"ENGINE": "django.db.backends.sqlite3"}}
TEST_RUNNER = f"{__name__}.Runner"

# Django's tests expect these.
DEFAULT_AUTO_FIELD = f"django.db.models.{'AutoField' if django.VERSION < (6, 0) else 'BigAutoField'}"
PASSWORD_HASHERS = ["django.contrib.auth.hashers.MD5PasswordHasher"]
SECRET_KEY = "django_tests_secret_key"
USE_TZ = False
