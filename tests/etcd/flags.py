"""Reads the command line of `totora etcd` without starting a node."""

import shlex

from totora.cli.etcd.sources import collect, parse_words


def flags_of(words="", **variables):
    return collect(parse_words(shlex.split(words)), variables)
