"""The layer between the core and the I/O: it orders writes and messages, and gives each request exactly one outcome."""
