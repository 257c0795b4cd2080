"""The code that chooses and runs the tests, the helpers that many folders share, and their tests."""
