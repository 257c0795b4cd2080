"""Generates the tables that a real Django site has besides those of a benchmark.

With only a handful of tables, a benchmark would hide all costs that grow with the schema.
"""

# pyright: basic, reportArgumentType=false

from collections.abc import Sequence
from typing import Any

from django.db import models


def generate_models(module: str, owners: Sequence[Any], count: int) -> list[Any]:
    """Define models with ten columns, two foreign keys and four indexes each, in the app of a module.

    Each refers to one of `owners` in turn, and to the model before it.
    """
    generated: list[Any] = []
    for number in range(count):
        members = {
            "__module__": module,
            "Meta": type("Meta", (), {"unique_together": [("owner", "code")]}),
            "owner": models.ForeignKey(owners[number % len(owners)], models.CASCADE),
            "parent": models.ForeignKey(generated[-1] if generated else "self", models.SET_NULL, null=True),
            "code": models.CharField(max_length=50),
            "title": models.CharField(max_length=200),
            "text": models.TextField(),
            "quantity": models.PositiveIntegerField(default=0),
            "amount": models.DecimalField(max_digits=8, decimal_places=2, default=0),
            "is_public": models.BooleanField(default=True),
            "changed": models.DateTimeField(auto_now=True, db_index=True),
        }
        generated.append(type(f"Detail{number}", (models.Model,), members))
    return generated
