"""Tests of `Node` and `Client` in virtual time.

- `calls`: a row for each public call, and the wrong values for its arguments.
- `site`: the simulated cluster on which a cell runs.
- `states`: a small program for each kind of state.
- `test_wrong_calls`: runs the table that these two give.
- `test_callbacks`: errors in the callbacks of requests.
"""
