"""The options of `bench.steady` and `bench.soak`."""

from argparse import ArgumentParser, Namespace

from bench.harness.options import argument_parser
from bench.systems.steady.states import KINDS, Kind


def steady_parser(doc: str | None, seconds: float) -> ArgumentParser:
    parser = argument_parser(doc, folder=True)
    parser.add_argument("--kinds", nargs="+", choices=KINDS, default=list(KINDS))
    parser.add_argument("--seconds", type=float, default=seconds, help="for each kind")
    parser.add_argument("--scale", type=float, default=1.0, help="of the rates, states and snapshots")
    return parser


def kinds_of(parser: ArgumentParser, options: Namespace, kinds: dict[str, Kind]) -> dict[str, Kind]:
    if not (0 < options.seconds <= 86_400 and 0 < options.scale <= 16):
        parser.error("--seconds must be positive and at most a day, and --scale positive and at most 16")
    return {name: _scaled(kinds[name], options.scale) for name in options.kinds}


def _scaled(kind: Kind, scale: float) -> Kind:
    keys = max(1, round(kind.keys * scale)) if kind.keys else 0
    return Kind(kind.title, kind.rate * scale, keys, max(1, round(kind.snapshot_mib * scale)))
