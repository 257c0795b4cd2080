"""The picture in the README shows what the demo prints today."""

import re
from xml.etree import ElementTree as ET

import pytest

from tests.machinery.pages import ROOT, shape
from tools.demo_picture import run_demo


def shown():
    texts = ET.parse(ROOT / "docs/demo.svg").iterfind(".//{*}text")
    # Each colour has its own element, and the spaces between two colours have none.
    return " ".join(word for each in texts for word in each.text.split()).replace(" ;", ";")


def test_picture_has_no_time_or_rate_that_could_contradict_the_benchmarks():
    assert "took over" in shown()
    assert re.findall(r"\d(?: m?s\b|/s)", shown()) == []


@pytest.mark.slow
def test_picture_has_the_events_of_the_demo():
    """Their numbers and their order differ between runs."""
    _, *pictured = re.split(" (?=[·✓✗])", shown())
    printed = [line.replace(" entry", " entries") for line in run_demo("--entries", "3000")]
    assert sorted(map(shape, pictured)) == sorted(map(shape, printed)), "run `python tools/demo_picture.py`"
