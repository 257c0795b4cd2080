"""Checks `deploy/Dockerfile` and `deploy/compose.yaml` in the Docker engine of the reader's computer."""

from tests.deploy.hosts.load import WAIT_S
from tests.deploy.hosts.machines import DESK, on, say

NODES = "--nodes 1=127.0.0.1:7000"


def stop_before_python_handles_signals():
    """Python runs `sitecustomize` before any code of totora."""
    on(DESK, "mkdir -p /srv/slow; cat >/srv/slow/sitecustomize.py", stdin="print('starts'); input()")
    slow = "-i -v /srv/slow:/slow -e PYTHONPATH=/slow -e PYTHONUNBUFFERED=1"
    on(DESK, f"docker run -d --name slow {slow} totora --help")
    on(DESK, f"timeout {WAIT_S} sh -c 'until docker logs slow | grep starts; do sleep 1; done'")
    assert on(DESK, "docker stop -t 60 slow >/dev/null; docker wait slow") == "143\n"


def restore_and_run_as_any_user():
    on(DESK, "sqlite3 /srv/old.db \"CREATE TABLE guests (name); INSERT INTO guests VALUES ('Anna')\"")
    run = "docker run --user 54321:54321 --read-only --cap-drop ALL -v data:/data -v /srv/old.db:/old.db:ro"
    node = f"--id 1 {NODES} --data /data/raft"
    on(DESK, f"{run} --rm totora restore /old.db {node} --write")
    on(DESK, f"{run} -d --name node totora run totora.sqlite.default:service {node} --http 127.0.0.1:8080")
    on(DESK, f"docker exec node totora health 127.0.0.1:8080 --wait {WAIT_S}")
    on(DESK, "docker exec node sh -c 'sleep 0.1 &'")
    assert "Anna" in on(DESK, f"docker exec node totora sql {NODES} 'SELECT * FROM guests'")
    on(DESK, f"docker exec node totora backup {NODES} /data/monday.backup")
    on(DESK, f"{run} --rm totora backup --verify /data/monday.backup")
    assert "sleep" not in on(DESK, "ps -eo comm"), "an orphan has remained as a zombie"
    assert on(DESK, "docker stop -t 60 node >/dev/null; docker wait node") == "0\n"


def check_image():
    say("building the image")
    on(DESK, "cd totora; docker build -f deploy/Dockerfile -t totora .")
    stop_before_python_handles_signals()
    restore_and_run_as_any_user()
    say("starting three nodes on one machine")
    on(DESK, "cd totora; docker compose -f deploy/compose.yaml up --build --wait")
    on(DESK, "curl -f 127.0.0.1:8081/readyz")
