"""Node processes, loads and resource usage, for all benchmarks."""
