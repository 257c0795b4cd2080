"""Reads the applications and the checks out of the programs that wrote the data of a release."""

import ast
import sys
from unittest.mock import patch


def definitions(writer, kind):
    """Return the variables of a write_*.py, which hold the source of its application, without running any process.

    kind: the name of the data, such as "tables". The writer reads it from its command line.
    """
    statements = ast.parse(writer.read_text("utf-8")).body
    # Each writer begins its work by looking for the command `totora`.
    end = next(index for index, each in enumerate(statements) if "TOTORA" in names_in(each))
    variables = {}
    with patch.object(sys, "argv", [writer.name, "check", ".", kind]):
        exec(compile(ast.Module(statements[:end], []), writer, "exec"), variables)  # noqa: S102 - a released program
    return variables


def names_in(statement):
    return {each.id for each in ast.walk(statement) if isinstance(each, ast.Name)}
