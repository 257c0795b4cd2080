"""Runs the application whose directory with tables a release has exported."""

import json
import os
from contextlib import contextmanager

from support.ports import free_addresses
from tests.cli.shell import started, totora
from tests.released.release import data
from tests.released.upgrade_steps import upgraded
from tests.released.writers import definitions


class Export:
    """A folder with the directory `stopped`, its export, and the module `state` that has written it.

    lines: the objects in the export.
    """

    def __init__(self, folder, release, released):
        data(folder, release, "tables", "export")
        (folder / "state.py").write_text(
            upgraded(definitions(released / "write_program.py", "tables")["STATE"])
        )
        self.folder = folder
        self.path = folder / "export.jsonl"
        self.lines = [json.loads(line) for line in self.path.read_text("utf-8").splitlines()]

    @contextmanager
    def node(self, directory, *, node_package=None, client_package=None):
        """Run a node. Yields a function that runs a command with it, and returns the objects that it has printed.

        node_package, client_package: the package of a release. None: the current package.
        """
        nodes = f"1=127.0.0.1:{free_addresses(1)[1][1]}"

        def variables(package):
            paths = [self.folder] if package is None else [package, self.folder]
            return {"TOTORA_NODES": nodes, "PYTHONPATH": os.pathsep.join(map(str, paths))}

        def run(*words, stdin=""):
            options = "--objects=state:service", "--timeout=60"
            ended = totora(*words, *options, stdin=stdin, **variables(client_package))
            assert ended.code == 0, ended
            return ended.objects

        words = "run", "state:service", "--id=1", "--data", self.folder / directory
        with started(*words, **variables(node_package)):
            yield run

    def check_edit(self, **packages):
        """The file matches its cluster, and the import of one edited line causes no conflict."""
        with self.node("stopped", **packages) as run:
            lines = run("export", "-")
            assert lines == self.lines
            next(line for line in lines if line.get("attribute") == "shelves")["value"]["count"] += 1
            edited = "\n".join(map(json.dumps, lines))
            (counts,) = run("import", "-", "--only-edited", "--json", stdin=edited)
            assert (counts["change"], counts["not_edited"]) == (1, len(lines) - 1)
