"""Three nodes with a bounded state under a fixed offered rate, for `bench.steady` and `bench.soak`."""
