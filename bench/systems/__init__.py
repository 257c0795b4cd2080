"""Runs totora and the systems that it is compared with, behind one interface."""
