"""The benchmarks that `make bench` runs. Each prints a JSON line for each measurement."""
