"""The operating system: disk, network, names, TLS, clock, threads, and the log messages of a node."""
