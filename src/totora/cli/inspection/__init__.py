"""Decodes the state and the log of a cluster for people, for `totora state` and `totora log`."""
