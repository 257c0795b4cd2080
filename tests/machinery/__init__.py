"""The code that chooses, runs and measures the tests, the helpers that many folders share, and their tests."""
