"""Finds the source of a function, and makes sure that it is the source of the code that this process has loaded."""

import ast
import inspect
import linecache
from types import CodeType, FunctionType
from typing import Final

from ....state.fingerprint.references import codes_in
from .core_schemas import Unproven

_BEHAVIOUR: Final = ("co_code", "co_consts", "co_names", "co_varnames", "co_freevars", "co_exceptiontable")
"""The attributes of a code object that decide what it does. The others say where it is."""


def definition_of(function: FunctionType) -> ast.FunctionDef:
    """Return the syntax tree of a function. Raises Unproven, or an error of the parser, if it is not known.

    A deploy may have replaced the file since it was imported, and an import hook may have rewritten the code.
    """
    loaded = function.__code__
    definition = _first_statement(function)
    if not isinstance(definition, ast.FunctionDef) or definition.name != loaded.co_name:
        raise Unproven
    compiled = _compiled(definition, loaded.co_freevars)
    if any(getattr(compiled, name) != getattr(loaded, name) for name in _BEHAVIOUR):
        raise Unproven
    return definition


def _first_statement(function: FunctionType) -> ast.stmt:
    """Return the statement that the file now has at the first line of the function."""
    code = function.__code__
    # The lines come from `linecache`, because `inspect.getsource` would look at all loaded modules.
    lines = linecache.getlines(code.co_filename, function.__globals__)[code.co_firstlineno - 1 :]
    source = "".join(inspect.getblock(lines))
    if not source[:1].isspace():
        return ast.parse(source).body[0]
    # Indented source is parsed inside an `if`, because removing its indentation would change multi-line strings.
    block = ast.parse(f"if True:\n{source}").body[0]
    assert isinstance(block, ast.If)
    return block.body[0]


def _compiled(definition: ast.FunctionDef, closure: tuple[str, ...]) -> CodeType:
    """Compile a definition inside a function that has the variables of its closure. Nothing is executed."""
    module = ast.parse(f"def outer({', '.join(closure)}): pass")
    outer = module.body[0]
    assert isinstance(outer, ast.FunctionDef)
    # The function's name is declared global, or it would be compiled as a variable of the outer function.
    own_name = [] if definition.name in closure else ast.parse(f"global {definition.name}").body
    outer.body = [*own_name, definition]
    codes = codes_in(compile(module, "<source>", "exec", dont_inherit=True))
    return [code for code in codes if code.co_name == definition.name][-1]
