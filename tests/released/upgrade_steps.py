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


def classes_in(tree):
    """Yield each class of a program, with its own methods by their names."""
    for kind in ast.walk(tree):
        if isinstance(kind, ast.ClassDef):
            yield kind, {each.name: each for each in kind.body if isinstance(each, ast.FunctionDef)}


@step("add `snapshot_is_copy = True` to the class")
def with_copied_snapshots(source):
    """The released programs follow the guide, so their snapshots read a transaction of their own."""
    tree = ast.parse(source)
    for kind, methods in classes_in(tree):
        is_stored = {"applied_index", "apply"} <= methods.keys() and len(methods["apply"].args.args) > 2
        if is_stored and "snapshot_is_copy" not in ast.unparse(kind):
            kind.body += ast.parse("snapshot_is_copy = True").body
    return ast.unparse(tree)


@step("If it keeps its data only in memory, rename `applied_index`")
def with_renamed_indexes(source):
    tree = ast.parse(source)
    for kind, methods in classes_in(tree):
        if "applied_index" in methods and "apply" in methods and len(methods["apply"].args.args) == 2:
            methods["applied_index"].name = "applied_count"
            for node in ast.walk(kind):
                if isinstance(node, ast.Attribute) and ast.unparse(node) == "self.applied_index":
                    node.attr = "applied_count"
    return ast.unparse(tree)


@step("give that attribute an annotation")
def with_annotated_attributes(source):
    """Make a field of each constant of a dataclass that the program also assigns on an object."""
    tree = ast.parse(source)
    attributes = (each for each in ast.walk(tree) if isinstance(each, ast.Attribute))
    assigned = {each.attr for each in attributes if isinstance(each.ctx, ast.Store) and each.attr[0] != "_"}
    for kind, _ in classes_in(tree):
        if any("dataclass" in ast.unparse(each) for each in kind.decorator_list):
            for each in kind.body.copy():
                match each:
                    case ast.Assign([ast.Name(name)], ast.Constant(value)) if name in assigned:
                        # A new field comes last, because it has a default.
                        kind.body.remove(each)
                        kind.body += ast.parse(f"{name}: {type(value).__name__} = {value!r}").body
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
