"""The tests of `make test-windows`. Their files have no prefix `test_`, so that other runs do not collect them."""
