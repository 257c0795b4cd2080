"""Edits the programs of a release as "Before you upgrade" in the changelog says, and in no other way."""

import ast
import re

from tests.machinery.pages import ROOT

STEPS = {}
"""The function that edits the source of a program, by the words with which the changelog asks for that edit."""


def step(words):
    """Add a step. It must leave a program alone that does not need it."""

    def add(edit):
        STEPS[words] = edit
        return edit

    return add


@step("Give every node a data directory")
def with_data_directories(source):
    tree = ast.parse(source)
    for call in ast.walk(tree):
        is_node = isinstance(call, ast.Call) and re.fullmatch(
            r"(totora\.)?(Node(\[.*\])?|RaftNode\.start)", ast.unparse(call.func)
        )
        if is_node and not any(each.arg in ("data_dir", None) for each in call.keywords):
            call.keywords.append(ast.keyword("data_dir", ast.Constant(":memory:")))
    return ast.unparse(tree)


@step("add `is_storage_failure = None`")
def with_storage_failures(source):
    tree = ast.parse(source)
    for kind in ast.walk(tree):
        if isinstance(kind, ast.ClassDef):
            methods = {each.name for each in kind.body if isinstance(each, ast.FunctionDef)}
            if "applied_index" in methods and "is_storage_failure" not in methods:
                kind.body += ast.parse("is_storage_failure = None").body
    return ast.unparse(tree)


def upgraded(source):
    """Return the source of a program after all steps."""
    for edit in STEPS.values():
        source = edit(source)
    return source


def required_steps():
    """Return the text under "Before you upgrade" for the version that is not released yet, on one line."""
    changes = (ROOT / "CHANGELOG.md").read_text("utf-8").partition("\nReleased on ")[0]
    return " ".join(changes.partition("\n### Before you upgrade")[2].partition("\n##")[0].split())
