"""The entry point of the pytest plugin. It loads `plugin.seeds` if pytest is new enough.

pytest imports this module in every environment in which totora is installed. So the plugin imports only public names of pytest.
"""

import inspect

import pluggy
import pytest

if hasattr(pytest, "StashKey") and "wrapper" in inspect.signature(pluggy.HookimplMarker.__call__).parameters:
    from .plugin.seeds import *  # noqa: F403
