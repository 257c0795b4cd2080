"""Benchmarks. `make bench` runs those in `cases`; `python -m bench.NAME` runs one of `cases` or `tools`."""

# The command of a benchmark does not depend on its folder.
__path__ += [f"{__path__[0]}/{folder}" for folder in ("cases", "tools")]
