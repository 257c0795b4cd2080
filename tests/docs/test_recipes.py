"""Runs the pages whose code is spread over several files. `tests/docs/test_pages.py` runs the snippets that stand alone."""

import json
import re

import pytest

from support.ports import free_addresses
from support.waiting import eventually_in_thread
from tests.machinery.pages import Terminal, block, guide, patched, shape, write_files

pytestmark = pytest.mark.slow

PYTEST = "PYTEST_DISABLE_PLUGIN_AUTOLOAD=1 pytest -W error -p no:cacheprovider"


@pytest.fixture
def terminal(tmp_path):
    write_files(tmp_path, "objects")
    with Terminal(tmp_path, PYTHONDONTWRITEBYTECODE="1") as terminal:
        yield terminal


def test_first_ledger_pays(terminal):
    assert "100" in terminal.run(block(guide("objects"), "sh", "pay.py")).splitlines()


def test_repeated_transfer_over_http_pays_once(terminal, tmp_path):
    write_files(tmp_path, "web-services")
    (tmp_path / "test_app.py").write_text("""
from fastapi.testclient import TestClient
from app import app
from bank import service

def test_repeated_transfer_pays_once():
    with service.testing(), TestClient(app) as client:
        client.put("/accounts/ann?cents=1000")
        client.put("/accounts/bob")

        def pay(cents, key):
            body = {"source": "ann", "target": "bob", "cents": cents}
            return client.post("/transfers", json=body, headers={"Idempotency-Key": key})

        assert [pay(100, "first").status_code for _ in range(2)] == [204, 204]
        assert client.get("/accounts/bob").json() == 100
        assert pay(200, "first").status_code == 422
        assert pay(5000, "second").status_code == 409
""")
    assert "1 passed" in terminal.run(PYTEST)


def test_retry_with_a_key_pays_once(terminal, tmp_path):
    write_files(tmp_path, "idempotency")
    (tmp_path / "twice.py").write_text("""
from bank import ledger
import pay as _
from retry import pay
pay(ledger, "17", "ann", "bob", 5)
pay(ledger, "17", "ann", "bob", 5)
print(ledger.balance.wait("bob"))
""")
    assert "105" in terminal.run("totora run bank:service --dev -- python twice.py").splitlines()


def test_web_server_and_worker_run_and_end_together(terminal, tmp_path):
    write_files(tmp_path, "jobs")
    (tmp_path / "app.py").write_text("""
from fastapi import FastAPI
from users import users
app = FastAPI()
users.sign_up.using(timeout_s=60).wait("ann@example.com", "Ann")
""")
    command = block(guide("jobs"), "sh", "wait -n").strip().replace("app:app", "app:app --uds http")
    (tmp_path / "out").touch()  # The shell opens it only after it has forked.
    terminal.run(f"{command} >out 2>&1 &")
    for words in "to ann@example.com: Welcome, Ann!", "Uvicorn running":
        eventually_in_thread(words, lambda words=words: words in (tmp_path / "out").read_text())
    terminal.attempt("kill $!; wait")
    assert "Finished server process" in (tmp_path / "out").read_text()


def test_release_is_held_taken_back_and_finalized_and_a_record_corrected(terminal, tmp_path):
    """The path through the guide to transactional classes, on three nodes."""
    page, bank = guide("upgrades"), tmp_path / "bank.py"
    old = bank.read_text()
    new = patched(old, block(guide("changing-types"), "diff", "@evolved"))
    assert "def annotate" in patched(old, block(page, "diff", "annotate"))
    nodes = ",".join(f"{id}={host}:{port}" for id, (host, port) in free_addresses(3).items())
    call = "totora call --timeout 60 --objects bank:service Ledger."

    def start(id, options=""):
        terminal.run(f"totora run bank:service --id {id} --data {id} {options} 2>>{id}.events & node{id}=$!")

    def deploy(options=""):
        for id in 1, 2, 3:
            terminal.run(f"kill $node{id}; wait $node{id}")
            start(id, options)
            eventually_in_thread(
                f"node {id} follows",
                lambda: terminal.attempt("totora status")[1].count(" follower ") == 2,
                every_s=0.2,
            )

    terminal.run(f"export TOTORA_NODES={nodes}")
    for id in 1, 2, 3:
        start(id)
    terminal.run(f"{call}open ann 1000 && {call}open bob 0; python worker.py >mails & ")
    terminal.run(f"{call}transfer ann bob 100")
    eventually_in_thread("the mail is sent", lambda: "bob has received" in (tmp_path / "mails").read_text())

    for source, cents in (patched(old, block(page, "diff", "bonus")), 500), (old, 0):
        bank.write_text(source)
        deploy()
        terminal.run(f"{call}open new-{cents} 0")
        assert terminal.run(f"{call}balance new-{cents}") == f"{cents}\n"
    assert terminal.run(f"{call}balance new-500") == "500\n", "going back keeps the effects of earlier calls"

    bank.write_text(new)
    terminal.run(block(page, "sh", "check-upgrade"))
    deploy("--hold")
    assert "the release is held" in terminal.attempt(f"! {call}annotate ann new")[1]
    terminal.run(f"{call}transfer ann bob 100")
    bank.write_text(old)
    deploy()
    assert terminal.run(f"{call}balance bob") == "200\n"

    bank.write_text(new)
    deploy("--hold")
    terminal.run(block(guide("changing-types"), "sh", "finalize"))
    terminal.run(f"{call}annotate ann new")

    write = "totora import --objects bank:service records.jsonl --only-edited"
    terminal.run("totora export --objects bank:service records.jsonl")
    ann, bob, *_ = map(json.loads, (tmp_path / "records.jsonl").read_text().splitlines())
    assert ann["value"] == {"cents": 800, "note": "new"}
    bob["value"]["cents"] = 250
    (tmp_path / "records.jsonl").write_text(f"{json.dumps(ann)}\n{json.dumps(bob)}\n")
    assert "200 -> 250" in terminal.run(f"{write} --dry-run")
    terminal.run(write)
    assert terminal.run(f"{call}balance bob") == "250\n"


def test_data_is_called_corrected_and_inspected(terminal, tmp_path):
    """The commands of the page "Read and correct data" print what it shows."""
    data = guide("data")

    def check_output(page, word):
        (shown,) = re.findall(rf"^ +\$ (totora {word} .*)\n((?: +\S.*\n)+)", page, re.MULTILINE)
        printed = set(map(shape, terminal.run(shown[0]).splitlines()))
        assert set(map(shape, shown[1].splitlines())) <= printed
        return shown[0]

    ((host, port),) = free_addresses(1).values()
    terminal.run(f"export TOTORA_NODES=1={host}:{port}; totora run bank:service --id 1 --data 1 2>events &")
    for arguments in "open ann 1000", "open bob 0", "transfer ann bob 100 --key r7":
        terminal.run(f"totora call --timeout 60 --objects bank:service Ledger.{arguments}")
    check_output(data, "state")
    check_output(data, "log")
    entry = terminal.run("totora log --objects bank:service --command open --key ann").split()[0]
    terminal.run(block(guide("backup"), "sh", "totora backup monday"))
    (tmp_path / "past.py").write_text(block(data, "py", "state_at").replace("1203", entry))
    assert terminal.run("python past.py") == "1000\n"

    for _ in range(2):
        assert terminal.run(block(data, "sh", "totora call")) == "null\n200\n"
    terminal.run(block(data, "sh", "records.jsonl"))
    terminal.run(block(data, "sh", "--sqlite"))
    records = tmp_path / "records.jsonl"
    records.write_text(records.read_text().replace('"cents":800', '"cents":950'))
    terminal.run(check_output(data, "import").removesuffix(" --dry-run"))
    assert terminal.run("totora call --objects bank:service Ledger.balance ann") == "950\n"
