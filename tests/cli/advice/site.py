"""`Site`: real nodes, and an operator who reads what they say and does exactly that."""

import json
import re
import shlex
import shutil
import signal
import sqlite3
from contextlib import closing, contextmanager

from support.ports import free_addresses
from support.processes import Processes
from support.settling import agreed_leader, settled_leader
from support.waiting import HANG_S, eventually_in_thread
from tests.cli.advice.app import KINDS
from tests.cli.in_process import invoke
from tests.cli.shell import MODULE, environment
from tests.machinery.programs import Program
from totora import Client, RaftError
from totora.raft.client.diagnosis import diagnose


class Site:
    """The last of its addresses is for a new member. seen: all that the operator has read."""

    joiner_differs = False

    def __init__(self, folder, kind, size):
        self.folder, self.kind, self.seen = folder, kind, ""
        self.addresses = free_addresses(size + 1)
        self.members = list(self.addresses)[:size]
        self.processes = Processes(folder, self._spawn)

    def _spawn(self, words, **streams):
        causes = self.folder / f"causes-{words[words.index('--id') + 1]}"
        return Program(words, environment(KIND=self.kind, CAUSES=str(causes)), **streams)

    def nodes(self, ids):
        return ",".join("{}={}:{}".format(id, *self.addresses[id]) for id in ids)

    def data(self, id):
        return self.folder / f"data-{id}"

    def file(self, id):
        return self.data(id) / "machine/state.sqlite"

    # -- the nodes

    def cause(self, id, **causes):
        """Replace the causes of differences at this node. Those of SQLite need a restart."""
        (new := self.folder / "causes").write_text(json.dumps(causes))
        new.replace(self.folder / f"causes-{id}")

    def start(self, *ids, options=()):
        for id in ids:
            words = "--id", str(id), "--data", str(self.data(id)), "--nodes", self.nodes({*self.members, id})
            self.processes.start(id, [*MODULE, "run", "tests.cli.advice.app:service", *words, *options])

    def stop(self, *ids):
        for id in ids:
            self.processes.kill(id, signal.SIGTERM)

    @contextmanager
    def stopped(self, *ids):
        self.stop(*ids)
        yield
        self.start(*ids)

    def edit(self, id, *scripts):
        """A running node would notice this."""
        self.settle()
        with self.stopped(id):
            for each in scripts:
                with closing(sqlite3.connect(self.file(id))) as db:
                    db.executescript(each)
        self.settle()

    def rebuild(self, id):
        with self.stopped(id):
            shutil.rmtree(self.data(id) / "machine")

    def failure(self, id):
        """What a node says that ends by itself."""
        assert self.processes.wait(id), "it fails"
        self.seen += (text := self.processes.stderr(id))
        return text

    # -- clients

    @contextmanager
    def client(self, *ids):
        machine = KINDS[self.kind]()
        state = {"objects": [machine]} if self.kind == "Inexact" else {"machine": machine}
        with Client({id: self.addresses[id] for id in ids or self.processes.running}, **state) as client:
            yield client, machine

    def write(self, word, *ids):
        with self.client(*ids) as (client, machine):
            if self.kind == "Words":
                machine.add.using(timeout_s=HANG_S).wait(word if word.endswith(")") else f"'{word}'")
            elif self.kind == "Inexact":
                machine.add.using(timeout_s=HANG_S).wait(word)
            else:
                client.wait(client.apply, word, timeout_s=HANG_S)

    def call(self, name, *arguments):
        with self.client() as (_, machine):
            getattr(machine, name).using(timeout_s=HANG_S).wait(*arguments)

    def read(self, id):
        with self.client(id) as (client, machine):
            if self.kind in ("Words", "Inexact"):
                return machine.all.using(timeout_s=HANG_S).wait()
            return client.wait(client.query, None, timeout_s=HANG_S)

    def statuses(self):
        for id in self.processes.running:
            self.processes.assert_running(id)
        with self.client() as (client, _):
            return client.wait(client.statuses)

    def settle(self, leader_of=settled_leader):
        return self.until("the nodes settle", lambda: leader_of(self.statuses(), self.processes.running))

    def lead(self, id):
        self.until(
            f"node {id} leads", lambda: self.totora(f"transfer --to {id}")[0] or self.settle().id == id
        )
        self.settle()

    # -- the operator

    def until(self, what, condition):
        try:
            return eventually_in_thread(what, condition, HANG_S, every_s=0.2)
        except AssertionError as error:
            error.add_note(self.totora("status")[1])
            raise

    def totora(self, line):
        """Returns whether it has succeeded, and its output."""
        done = invoke(*shlex.split(line), TOTORA_NODES=self.nodes(self.members))
        self.seen += (text := " ".join(done.output.split()))
        return done.exit_code == 0, text

    def must(self, line):
        has_succeeded, text = self.totora(line)
        assert has_succeeded, text
        return text

    def refusal(self, line):
        has_succeeded, text = self.totora(line)
        assert not has_succeeded, text
        return text

    def status_says(self, pattern):
        self.settle(agreed_leader)
        return self.until(f"the status says {pattern}", lambda: re.search(pattern, self.totora("status")[1]))[
            0
        ]

    def run_commands(self, text):
        commands = re.findall(r"`totora (.*?)`", text)
        assert commands, text
        return [self.must(each) for each in commands]

    def _require_agreement(self):
        self.settle()
        if self.kind not in ("WithoutSnapshots", "InMemory"):  # Only their results can be compared.
            self.must(f"compare --timeout {HANG_S}")
        self.until("the status names no problem", lambda: not self._problems())

    def _problems(self):
        """The status always asks for a correction of `Inexact`. It also counts the elections that a case has caused."""
        expected = "has a value of class Text", "changes of the leader in ten minutes"
        return [line for line in diagnose(self.statuses()) if not any(each in line for each in expected)]

    def require_health(self, words):
        """The cluster works, has equal replicas with these words, and accepts a new member."""
        self.settle()
        self.write("last")
        self._require_agreement()
        joiner = list(self.addresses)[-1]
        self.start(joiner, options=["--join"])
        self.until("it listens", lambda: not isinstance(self.statuses()[joiner], RaftError))
        self.must("members add {} {}:{}".format(joiner, *self.addresses[joiner]))
        self.members.append(joiner)
        if self.joiner_differs:
            self.until("it has taken the chosen state", lambda: self.statuses()[joiner].replaced)
            self.run_commands(self.status_says(f"`totora acknowledge --id {joiner}`"))
        self._require_agreement()
        assert [self.read(id) for id in self.members] == [[*words, "last"]] * len(self.members)
