"""Run a simulation campaign on a Dask cluster: `pip install distributed`, then `python examples/campaign_on_dask.py`.

This example starts the Dask cluster on this machine. Use `Client("tcp://scheduler:8786")` for an existing one. Every worker
needs the same version of totora: otherwise, its runs are reported as failed. A ledger records the finished runs, so that the
next call continues after an interruption.
"""

from concurrent.futures import Executor
from pathlib import Path

from totora.sim.campaign import Campaign, Summary
from totora.sim.ledger import Ledger
from totora.sim.simulation import Plan


def play(executor: Executor, seeds: range, ledger: Path, *, seconds: float = 60) -> Summary:
    """Run these seeds on an executor, and print violations as they are found."""
    with Ledger(ledger) as book:
        campaign = Campaign(Plan(seed=0, seconds=seconds), seeds, executor=executor, ledger=book)
        for result in campaign.run():
            if result.report is None:
                print(f"seed {result.plan.seed} was not played: {result.outcome}")
            elif result.report.violation is not None:
                print(f"seed {result.plan.seed}: {result.report.violation}")
    return campaign.summary


def main() -> None:
    """Run the campaign on two workers. Each has one thread, because a run uses a whole processor core."""
    from distributed import Client, LocalCluster  # pyright: ignore[reportMissingImports]

    with (
        LocalCluster(n_workers=2, threads_per_worker=1, dashboard_address=None) as cluster,
        Client(cluster) as client,
        client.get_executor() as executor,
    ):
        summary = play(executor, range(200), Path("campaign.jsonl"))
    print(
        f"{summary.played} runs, {summary.simulated_hours:.1f} simulated hours, {len(summary.violations)} violations"
    )


if __name__ == "__main__":  # Workers import this module.
    main()
