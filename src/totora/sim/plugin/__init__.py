"""The pytest plugin. Its entry point is `totora.sim.pytest_plugin`."""
