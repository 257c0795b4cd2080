"""What `Node` and `Client` share: requests and results with their types, over a `Backend`."""
