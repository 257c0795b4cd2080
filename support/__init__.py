"""Code that tests and benchmarks share. It imports neither of them."""
