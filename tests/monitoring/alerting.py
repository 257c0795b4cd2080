"""Scrapes real nodes, and lets promtool evaluate the rules and the dashboard of `deploy/` on those samples."""

import json
import re
import subprocess
from contextlib import asynccontextmanager
from dataclasses import replace

from prometheus_client.parser import text_string_to_metric_families

from support.ports import free_addresses
from support.settling import settled_leader
from support.waiting import HANG_S, eventually
from tests.classes.upgrades.edits import objects_of
from tests.machinery.nodes import QUICK
from tests.machinery.pages import ROOT
from totora import Client, Node
from totora.monitoring import Monitor
from totora.monitoring.exposition import to_text
from totora.raft.client.diagnosis import diagnose

RULES = ROOT / "deploy/alerts.yaml"
DASHBOARD = ROOT / "deploy/grafana.json"

FAULT_MINUTES = 20
"""This is longer than each rule waits."""


class Site:
    """Three nodes on this event loop, with real connections and directories."""

    def __init__(self, folder):
        self.folder = folder
        self.addresses = free_addresses(3)
        self.listening = dict(self.addresses)
        self.nodes = {}
        self.objects = {}

    async def start(self, source, *ids, **settings):
        """Start or restart these nodes, one after the other. Node 1 leads whenever it can."""
        for id in ids or self.addresses:
            await self.stop(id)
            self.objects[id] = objects_of(source)
            node = Node(
                id,
                self.addresses,
                objects=self.objects[id],
                data_dir=self.folder / str(id),
                bind=self.listening[id],
                settings=replace(QUICK, **{"priority": int(id == 1)} | settings),
            )
            await node.start()
            self.nodes[id] = node

    async def stop(self, *ids):
        for id in ids:
            if (node := self.nodes.pop(id, None)) is not None:
                await node.stop()

    async def settle(self, leader=1):
        """Wait until this node leads, and all have caught up. None: any node may lead."""

        def is_settled():
            found = settled_leader({id: node.status() for id, node in self.nodes.items()}, self.nodes)
            return found and leader in (None, self.nodes[min(self.nodes)].status().leader)

        await eventually("the nodes have caught up", is_settled)

    async def problems(self):
        """The sentences for which `totora status --check` fails."""
        async with Client(self.listening) as client:
            return diagnose(await client.statuses(timeout_s=HANG_S / 2), self.listening)

    def scrape(self):
        texts = {id: to_text(Monitor(node).metrics()) for id, node in self.nodes.items()}
        return samples_of({id: texts.get(id) for id in self.addresses})


@asynccontextmanager
async def running_site(folder):
    site = Site(folder)
    try:
        yield site
    finally:
        await site.stop(*site.addresses)


def samples_of(texts):
    """The value of each series, as Prometheus stores it. texts: the answer of each instance; None: there was none."""
    values = {}
    for instance, text in texts.items():
        target = f'job="totora",instance="{instance}"'
        values[f"up{{{target}}}"] = int(text is not None)
        for family in text_string_to_metric_families(text or ""):
            for sample in family.samples:
                labels = "".join(f",{name}={json.dumps(value)}" for name, value in sample.labels.items())
                values[f"{sample.name}{{{target}{labels}}}"] = sample.value
    return values


def stretched(before, after):
    """A scrape for each minute: the fault begins after the first one, and its counters rise evenly to their last values."""

    counters = (series for series in after if re.match(r"\w+_(total|bucket)\{", series))
    rises = {series: max(0, after[series] - before.get(series, 0)) for series in counters}

    def at(minute):
        share_left = 1 - minute / FAULT_MINUTES
        return after | {series: after[series] - rise * share_left for series, rise in rises.items()}

    return [before, *map(at, range(1, FAULT_MINUTES + 1))]


def has_fired(pattern):
    """An expression that has a value if an alert with such a name has fired at any time."""
    return f'max_over_time(ALERTS{{alertstate="firing",alertname=~"{pattern}"}}[1d])'


def evaluate(folder, scrapes, interval_s, *, present=(), absent=()):
    """Assert that the expressions in `present` have a value after the last scrape, and those in `absent` have none."""

    def values_of(series):
        return " ".join(f"{scrape[series]:f}" if series in scrape else "stale" for scrape in scrapes)

    # Series that no expression names would only cost time.
    names = {"up", *re.findall(r"totora_\w+", " ".join([RULES.read_text(), *present, *absent]))}
    used = [each for each in set().union(*scrapes) if each.partition("{")[0] in names]
    end = f"{(len(scrapes) - 1) * interval_s}s"
    one = [{"labels": "{}", "value": 1}]
    checks = [{"expr": f"group({each})", "eval_time": end, "exp_samples": one} for each in present]
    checks += [{"expr": each, "eval_time": end, "exp_samples": []} for each in absent]
    test = {
        "interval": f"{interval_s}s",
        "input_series": [{"series": each, "values": values_of(each)} for each in used],
        "promql_expr_test": checks,
    }
    file = folder / "rules-test.json"
    file.write_text(
        json.dumps({"rule_files": [str(RULES)], "evaluation_interval": f"{interval_s}s", "tests": [test]})
    )
    ended = subprocess.run(["promtool", "test", "rules", file], capture_output=True, text=True, check=False)
    assert ended.returncode == 0, ended.stdout + ended.stderr
