"""A Django forum with much data, for `bench.large_site`."""
