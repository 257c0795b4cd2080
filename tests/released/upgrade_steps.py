"""Edits the programs of a release as "Before you upgrade" in the changelog says, and in no other way.

A change that needs such an edit adds a function with `@step` here. No program of the last release needs one at present.
"""

from tests.machinery.pages import ROOT

STEPS = {}
"""The function that edits the source of a program, by the words with which the changelog asks for that edit."""


def step(words):
    """Add a step. It must leave a program alone that does not need it."""

    def add(edit):
        STEPS[words] = edit
        return edit

    return add


def upgraded(source):
    """Return the source of a program after all steps."""
    for edit in STEPS.values():
        source = edit(source)
    return source


def required_steps():
    """Return the text under "Before you upgrade" for the version that is not released yet, on one line."""
    changes = (ROOT / "CHANGELOG.md").read_text("utf-8").partition("\nReleased on ")[0]
    return " ".join(changes.partition("\n### Before you upgrade")[2].partition("\n##")[0].split())
