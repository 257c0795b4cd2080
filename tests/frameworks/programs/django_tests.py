"""Tests for Django's runner. Each begins with an empty state."""

from django.test import SimpleTestCase

from tests.frameworks.programs.state import service


class VisitTests(SimpleTestCase):
    def setUp(self):
        self.enterContext(service.testing())

    def test_sync(self):
        assert [self.client.get(path).content for path in ("/sync", "/async")] == [b"1", b"2"]

    async def test_async(self):
        assert (await self.async_client.get("/async")).content == b"1"


class ParallelTests(VisitTests):
    """The runner gives each class to another process."""
