"""The pytest plugin. Its entry point is `totora.sim.pytest_plugin`.

- `fault_counts`: tells in pytest's summary how many random faults each test has met.
- `hash_seeds`: runs the simulated tests that have passed again, with another PYTHONHASHSEED.
- `repetition`: runs one test several times.
- `seeds`: a pytest plugin that runs a test with a simulated cluster once for each seed.
- `tracebacks`: shortens the tracebacks of failed simulated tests.
"""
