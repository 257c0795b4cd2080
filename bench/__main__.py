"""Run all benchmarks, in about twenty minutes, and write the comparison into docs/performance.md.

Each benchmark is also a command of its own, for example `python -m bench.commit --help`.
"""

from __future__ import annotations

import argparse
import shutil
import sys

from bench import (
    calls,
    catch_up,
    clients,
    commit,
    compare,
    counts,
    edge,
    failover,
    lag,
    large,
    length,
    marks,
    simulation,
    snapshot_cost,
    snapshot_lag,
    stability,
)

if __name__ == "__main__":
    argparse.ArgumentParser(prog="python -m bench", description=__doc__).parse_args()
    counts.main([])
    if shutil.which("valgrind"):
        edge.main([])
    compare.main(["--page", "docs/performance.md"])
    failover.main(["--trials", "10"])
    large.main([])
    calls.main([])
    clients.main([])
    commit.main(["--nodes", "1,3,5,7,9", "--in-flight", "1024", "--payload", "16", "--seconds", "1"])
    lagged = lag.main(["--seconds", "2", "--then", "5"])
    length.main([])
    behind = catch_up.main(
        ["--state-mb", "40", "--overwrites-mb", "120", "--snapshot-mib", "16", "--seconds", "2"]
    )
    snapshot_lag.main(["--state-mb", "50", "--runs", "1"])
    snapshot_cost.main([])
    marks.main(["--snapshot-mib", "16", "--rounds", "1", "--seconds", "2"])
    simulation.main(["--seeds", "0:2"])
    sys.exit(stability.main(["--minutes", "0.25"]) or lagged or behind)
