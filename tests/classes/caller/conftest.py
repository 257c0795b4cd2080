"""Tests in this directory use a `Service`, so they need the same fixtures as its own tests."""

from tests.facade.service.conftest import _no_configuration, shop

__all__ = ["_no_configuration", "shop"]
