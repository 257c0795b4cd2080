"""A process that runs one bulk job at a time, and answers each line of JSON on stdin like a worker of the shop.

Its argument is a JSON object with `system`, `ports` and `folder`. A command is the name of a job with its size.
"""

# pyright: basic

import json
import os
import resource
import sys
import time
from pathlib import Path
from typing import Any, Final

import django
from django.conf import settings

from bench.systems.web.servers import TOTORA
from support.ports import HOST
from support.postgresql import postgresql_folder

TIMEOUT_S: Final = 60


def _jobs_for(system: str, ports: list[int], folder: str) -> Any:
    database: dict[str, object]
    frame = "{}"
    if system == "PostgreSQL":
        address = f"postgres@{HOST}:{ports[0]}/postgres?sslmode=disable"
        url = f"postgresql+psycopg://{address}"
        server = {"HOST": HOST, "PORT": ports[0], "USER": "postgres", "NAME": "postgres"}
        database = {"ENGINE": "django.db.backends.postgresql", **server, "OPTIONS": {"sslmode": "disable"}}
        options = "--no-psqlrc", "--quiet", "--single-transaction", "--set=ON_ERROR_STOP=1", "--file=-"
        shell = [f"{postgresql_folder()}/psql", *options, f"postgresql://{address}"]
    elif system == "file":
        path = str(Path(folder, "db"))
        url = f"sqlite:///{path}"
        wal = {"init_command": "PRAGMA journal_mode = WAL"}
        database = {"ENGINE": "django.db.backends.sqlite3", "NAME": path, "OPTIONS": wal}
        shell, frame = ["sqlite3", "-bail", path], "BEGIN;\n{}COMMIT;\n"
    else:
        os.environ["TOTORA_NODES"] = ",".join(f"{id}={HOST}:{port}" for id, port in enumerate(ports, 1))
        url = f"sqlite+totora://?timeout={TIMEOUT_S}"
        database = {"ENGINE": "totora.django", "OPTIONS": {"timeout": TIMEOUT_S}}
        shell = [*TOTORA, "sql", "--write", f"--timeout={TIMEOUT_S}"]
    settings.configure(DATABASES={"default": database}, DEFAULT_AUTO_FIELD="django.db.models.BigAutoField")
    django.setup()
    from bench.systems.bulk.jobs import Jobs

    return Jobs(url, shell, frame)


def _processor_s() -> float:
    """Return the processor time of this process, and of the shells that it has run."""
    children = resource.getrusage(resource.RUSAGE_CHILDREN)
    return time.process_time() + children.ru_utime + children.ru_stime


def _run(jobs: Any, name: str, size: int, seconds: float) -> dict[str, object]:
    job, row_count = getattr(jobs, f"run_{name}"), 0
    times_s: list[float] = []
    began_s, cpu_s = time.perf_counter(), _processor_s()
    while not times_s or time.perf_counter() < began_s + seconds:
        sent_s = time.perf_counter()
        row_count += job(size)
        times_s.append(time.perf_counter() - sent_s)
    used = {"began_s": began_s, "ended_s": time.perf_counter(), "cpu_s": _processor_s() - cpu_s}
    return {"times_s": times_s, "done": {"rows": row_count}, **used}


def main() -> None:
    jobs = _jobs_for(**json.loads(sys.argv[1]))
    for command in map(json.loads, sys.stdin):
        answer: dict[str, object]
        if command["do"] == "fill":
            answer = {"rows": jobs.fill(command["size"])}
        elif command["do"] == "totals":
            answer = {"rows": jobs.count_rows()}
        else:
            name, size = command["do"].split()
            answer = _run(jobs, name, int(size), command["seconds"])
        print(json.dumps(answer), flush=True)


if __name__ == "__main__":
    main()
