"""The table of `bench.orm_jobs`."""

from typing import Final

from bench.report.markdown import table
from bench.report.results import Results

__all__ = ["orm_jobs"]

JOBS: Final = {
    "add_all": "SQLAlchemy: `add_all`",
    "orders": "SQLAlchemy: orders with ten lines",
    "returning": "SQLAlchemy: `insert().returning()`",
    "bulk_create": "Django: `bulk_create`",
    "bulk_update": "Django: `bulk_update`",
    "in": "Django: values in `IN`",
    "executemany": "driver: `executemany`",
    "select": "driver: SELECT",
    "script": "shell: a script of INSERTs",
}
SYSTEMS: Final = {"file": "a plain file", "PostgreSQL": "PostgreSQL", "totora": "totora"}


def orm_jobs(results: Results) -> str:
    case = results["orm_jobs"]
    rows: list[list[object]] = []
    for job, title in JOBS.items():
        for size in case.distinct("size", job=job):
            times = [case.samples("p50_ms", job=job, size=size, system=name) for name in SYSTEMS]
            file, postgresql, ours = (
                case.samples("total_us", job=job, size=size, system=name) for name in SYSTEMS
            )
            rows.append(
                [
                    title,
                    f"{size:,}",
                    *times,
                    ours.relative_to(file).median,
                    ours.relative_to(postgresql).median,
                ]
            )
    ratios = "processor time, relative to the file", "to PostgreSQL"
    return table(["ms for a job", "size", *SYSTEMS.values(), *ratios], rows)
