"""Python 3.11, which is too old for totora, and the marks of a test that needs it. Releases up to 0.18.0 ran on it."""

from typing import Final

import pytest

from tests.machinery.programs import ROOT

FORMER_PYTHON: Final = ROOT / "build/released/bin/python3.11"
"""It has the packages of `requirements/released.txt`, but no totora."""

_LACKS: Final = pytest.mark.lacks("Python 3.11, which `make setup-released` installs")
NEEDS_FORMER_PYTHON: Final = [pytest.mark.slow, *([] if FORMER_PYTHON.exists() else [_LACKS])]
