"""Loads a program from a file, under one name for all its releases."""

import importlib.util
import sys

MODULE = "traced_program"


def load(file):
    """Each node and client needs objects of its own."""
    spec = importlib.util.spec_from_file_location(MODULE, file)
    sys.modules[MODULE] = program = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(program)
    return program
