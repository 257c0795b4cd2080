"""A management command."""

from django.core.management import BaseCommand

from tests.frameworks.programs.state import visit


class Command(BaseCommand):
    def handle(self, *args, **options):
        return f"visit {visit()}"
