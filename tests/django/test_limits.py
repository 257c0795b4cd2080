"""Runs the remedies of the table of limits. The cluster is simulated."""

import pytest

from tests.django.programs import CLUSTER, run

pytestmark = pytest.mark.slow

PROGRAM = """
    from django.contrib.auth.models import Group
    from django.db.models import F
    from django.db.models.functions import Repeat
    call_command("migrate")
    cursor = connection.cursor()
    cursor.execute(
        "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 33000) INSERT INTO auth_group SELECT i, i FROM n"
    )
    groups = Group.objects.all()

    with pytest.raises(django.db.OperationalError, match="too many SQL variables"):
        len(groups.prefetch_related("permissions"))
    assert sum(1 for _ in groups.prefetch_related("permissions").iterator(chunk_size=2000)) == 33_000
    assert groups.filter(pk__in=groups.values("pk")).count() == 33_000

    found = groups.alias(long=Repeat(F("name"), 1_000)).filter(long="7" * 1_000)
    with pytest.raises(django.db.NotSupportedError, match="records each result.* 8,3"):
        found.update(name="found")
    assert groups.filter(pk__in=[each.pk for each in found]).update(name="found") == 1

    wide = [Group(name=f"{number:50000}") for number in range(340)]
    with pytest.raises(django.db.DataError, match="a message holds"):
        groups.bulk_create(wide)
    groups.bulk_create(wide, batch_size=100)

    with pytest.raises(django.db.DataError, match="substr"):
        cursor.execute("SELECT zeroblob(17000000)")
    assert cursor.execute("SELECT substr(zeroblob(17000000), 16999999)").fetchall() == [(bytes(2),)]
"""


def test_remedies_for_limits_work():
    run(CLUSTER + PROGRAM)
