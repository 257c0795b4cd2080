"""A node refuses a log that needs a later version than it knows."""

import pytest

from totora import ConfigurationError
from totora.raft.core.versions import known_here, known_rules, require_known
from totora.version_numbers import library_version


def test_log_of_a_later_release_is_refused():
    require_known(known_here(1), known_here(1))
    with pytest.raises(ConfigurationError, match="upgrade totora here"):
        require_known(library_version(known_rules() + 1) | 1, known_here(1))
