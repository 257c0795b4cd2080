"""The network protocol: frames, message encoding and the handshake. It contains no I/O and does not use pickle."""
