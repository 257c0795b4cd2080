"""Encodes an exception of a state machine, and recreates it in another process.

A message names classes, but only those that the receiver has imported are used. Nothing is unpickled.
"""

import sys
from collections import deque
from collections.abc import Callable, Generator, Iterable
from contextlib import contextmanager, suppress
from enum import Enum
from itertools import chain
from traceback import walk_tb
from types import CodeType, FrameType, FunctionType, TracebackType
from typing import Any, Final, get_type_hints

import msgspec

from ...class_names import class_encoded_as, encoded_as, encoded_name
from ...errors import RemoteError, describe_error
from ...schema.decoding import decoder_of
from ...schema.models import encode
from ...schema.type_info import classes_in
from .django_advice import django_advice
from .source_lines import FRAMES_MAX, mark_of, with_source, without_marks
from .texts import escaped

ANY_EXCEPTION: Final = "*"
"""A wildcard among the `packages` of `decode_exception`: exceptions of any imported module keep their class."""

OWN_PROGRAM: Final = "**"
"""A wildcard among the `packages` of `decode_exception` that allows every class defined in this process.

Nodes use it, because they run the same program as the sender.
"""

_STANDARD_LIBRARY: Final = walk_tb.__code__.co_filename.rpartition("traceback")[0]
_ENCODE: Final = msgspec.msgpack.Encoder().encode
_PLAIN: Final = (str, int, float, bool, bytes, type(None))
_CONTAINERS: Final[dict[str, type]] = {kind.__name__: kind for kind in (list, tuple, set, frozenset, dict)}
_KNOWN_PACKAGES: Final = frozenset(("builtins", "datetime", "decimal", "totora", "uuid"))
_PYDANTIC_ERROR: Final = "pydantic_core._pydantic_core:ValidationError"
"""The stored name of `pydantic_core.ValidationError`, wherever it is defined. It has no `args`, attributes or constructor."""


class Raised(msgspec.Struct, frozen=True, array_like=True):
    """An outcome that is an error.

    position: its position in the batch.
    kind: the class of the exception, as `module:name`; "": the entry was not a valid command.
    text: the message for users.
    arguments: the encoded `args`; None: they cannot be encoded.
    fields: the encoded attributes; None: they are not plain data.
    typed: both with their types (`_tagged`); None: all are plain.
    frames: the innermost lines of the user's code in the traceback, with a digest of each file (`source_lines`).
    """

    position: int
    kind: str
    text: str
    arguments: bytes | None = None
    fields: bytes | None = None
    typed: bytes | None = None
    frames: str = ""


TRACEBACKS_MAX: Final = 1_000

_originals: Final[dict[object, deque[tuple[Raised, TracebackType | None, BaseException | None]]]] = {}


@contextmanager
def keeping_tracebacks() -> Generator[None]:
    """Let exceptions that this process encodes and decodes keep their frames and causes, for debugging tests.

    The encoding has no identity, so equal exceptions from the same line all get the frames of the latest one.
    """
    _originals[block := object()] = deque(maxlen=TRACEBACKS_MAX)
    try:
        yield
    finally:
        del _originals[block]


def _keep_traceback(raised: Raised, error: Exception) -> None:
    traceback = error.__traceback__
    while traceback is not None and _module_of(traceback.tb_frame).startswith("totora."):
        traceback = traceback.tb_next
    cause = error.__cause__ if error.__suppress_context__ else error.__context__
    for kept in list(_originals.values()) if traceback and not isinstance(cause, RemoteTraceback) else ():
        kept.appendleft((escaped(raised), traceback, cause))


def _add_traceback(raised: Raised, error: Exception) -> None:
    BaseException.__setattr__(error, "__cause__", remote := RemoteTraceback(raised.frames))
    for original, traceback, cause in chain.from_iterable(map(list, list(_originals.values()))):
        if (original.text, original.arguments, original.frames) == (
            raised.text,
            raised.arguments,
            raised.frames,
        ):
            BaseException.with_traceback(error, traceback)
            remote.__cause__ = cause
            return


@encoded_as("totora.wire.exceptions:RemoteTraceback")
class RemoteTraceback(Exception):
    """The `__cause__` of a recreated exception, which shows where it was raised."""

    def __str__(self) -> str:
        return f"raised on the node:\n{with_source(self.args[0])}"


def encode_exception(position: int, error: Exception, *, is_nested: bool = False) -> Raised:
    """Encode an exception, leaving out the arguments and attributes that cannot be encoded.

    The texts in the result may contain lone surrogates, so pass it through `escaped` before it is sent.

    position: the position of the failed command in its batch.
    is_nested: the exception is inside another one. Exceptions inside it are not encoded, because they may form a cycle.
    """
    arguments = fields = typed = None
    with suppress(Exception):
        arguments = _ENCODE(error.args)
    with suppress(Exception):
        encoded = _ENCODE(vars(error))
        fields = encoded if msgspec.msgpack.decode(encoded) == vars(error) else None
    with suppress(Exception):
        typed = _typed(error, is_encoded=None not in (arguments, fields), is_nested=is_nested)
    kind = _name_of(type(error))
    raised = Raised(position, kind, describe_error(error), arguments, fields, typed, _frames(error, mark_of))
    if _originals:
        _keep_traceback(raised, error)
    return raised


def _name_of(kind: type) -> str:
    if kind is getattr(sys.modules.get("pydantic_core"), "ValidationError", None):
        return _PYDANTIC_ERROR
    return encoded_name(kind)


def _typed(error: Any, *, is_encoded: bool, is_nested: bool) -> bytes | None:
    if _name_of(error.__class__) == _PYDANTIC_ERROR:
        problems = [(each["type"], each["loc"], each["msg"]) for each in error.errors()]
        return _ENCODE(escaped((error.title, problems)))
    slots = _slots_of(error)
    attributes = vars(error) | slots
    if is_encoded and not slots and all(type(each) in _PLAIN for each in (*error.args, *attributes.values())):
        return None
    encoded = {}
    for name, value in attributes.items():
        with suppress(Exception):
            encoded[name] = msgspec.Raw(_ENCODE(escaped(_tagged(value, error, is_nested))))
    return _ENCODE(escaped(([_tagged(each, error, is_nested) for each in error.args], encoded)))


def _slots_of(value: object) -> dict[str, Any]:
    state: Any = object.__getstate__(value)
    return state[1] if isinstance(state, tuple) else {}


def encode_typed(value: object) -> bytes | None:
    """Encode a value together with its types, for a receiver that has no annotation for it.

    Returns None if the value is plain data, or cannot be encoded in this way.
    """
    try:
        return None if _is_plain(value) else _ENCODE(_tagged(value, None, False))
    except Exception:  # The encoder may raise anything for an object of the user.
        return None


def decode_typed(data: bytes) -> object:
    """Decode a value from `encode_typed`. It may create any class of the program, so it is only for nodes."""
    return _untagged(msgspec.msgpack.decode(data), frozenset((OWN_PROGRAM,)))


def _is_plain(value: Any) -> bool:
    if type(value) is dict:
        return all(map(_is_plain, value)) and all(map(_is_plain, value.values()))
    return all(map(_is_plain, value)) if type(value) is list else type(value) in _PLAIN


def _tagged(value: Any, owner: Exception | None, is_nested: bool) -> Any:
    """Return a scalar unchanged, and any other value as a pair of its type's name and its content."""
    kind: type = type(value)
    if kind in _PLAIN:
        return value
    if issubclass(kind, str) and not issubclass(kind, Enum):
        # Keep the attributes of a subclass of str, such as `code` in the messages of Django REST framework.
        attributes = getattr(value, "__dict__", {}) | _slots_of(value)
        kept = {
            key: each for key, each in attributes.items() if type(each) in _PLAIN or isinstance(each, Enum)
        }
        return "text", (_name_of(kind), str.__str__(value), _tagged(kept, owner, is_nested))
    kind = next((base for base in (dict, list) if issubclass(kind, base)), kind)
    if kind in _CONTAINERS.values():
        items = value.items() if kind is dict else value
        return kind.__name__, [_tagged(each, owner, is_nested) for each in items]
    # Exception classes occur as values, for example in the arguments of the errors of `decimal`.
    if isinstance(value, type) and issubclass(value, Exception):
        return "class", _name_of(value)
    # An exception may refer to itself, as Django's ValidationError does with `error_list = [self]`.
    if value is owner:
        return "self", None
    if isinstance(value, Exception) and not is_nested:
        return "exception", encode_exception(0, value, is_nested=True)
    return _name_of(kind), encode(value)


def frames_of(error: Exception) -> str:
    """Return the innermost lines of the error's traceback, without those of totora."""
    return without_marks(_frames(error, lambda _: ""))


def _frames(error: Exception, mark: Callable[[CodeType], str]) -> str:
    # The error was decoded from a stored result, so keep its original frames.
    if isinstance(error.__cause__, RemoteTraceback):
        return str(error.__cause__.args[0])
    frames = [each for each in walk_tb(error.__traceback__) if not _module_of(each[0]).startswith("totora.")]
    return "\n".join(
        f"  {_describe(frame, line)}{mark(frame.f_code)}" for frame, line in frames[-FRAMES_MAX:]
    )


def place_of(error: Exception) -> str:
    """Describe the innermost line of the error's traceback that is outside of totora."""
    return frames_of(error).rpartition("\n")[2].strip() or "totora"


def place_in(stack: Iterable[tuple[FrameType, int]]) -> str:
    """Describe the innermost line of the user's code in a stack that begins with the innermost frame.

    A line of an installed package counts only if the user has none within the same call of totora.
    """
    found: list[tuple[FrameType, int]] = []
    for frame, line in stack:
        module = _module_of(frame)
        # This frame calls the user's code. The frames beyond it belong to the event loop.
        if "__totora_calls_user__" in frame.f_globals:
            break
        if not is_standard(frame) and not module.startswith("totora."):
            found.append((frame, line))
    own = [each for each in found if "-packages" not in each[0].f_code.co_filename]
    return _describe(*(own or found)[0]) if found else "a line of totora itself"


def is_standard(frame: FrameType) -> bool:
    """Whether a frame is in the standard library, and not just in a user's module with a name like `mailbox`."""
    return _module_of(frame).partition(".")[0] in sys.stdlib_module_names and (
        frame.f_code.co_filename.startswith((_STANDARD_LIBRARY, "<"))
    )


def _describe(frame: FrameType, line: int) -> str:
    return f'File "{_file_of(frame)}", line {line}, in {frame.f_code.co_name}'


def _module_of(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__"))


def _file_of(frame: FrameType) -> str:
    """Return the path of a frame's file from its top package on, which is the same on all hosts."""
    parts = frame.f_code.co_filename.replace("\\", "/").split("/")
    depth = _module_of(frame).count(".") + 1 + (parts[-1] == "__init__.py")
    return "/".join(parts[-depth:]).encode(errors="replace").decode()


def decode_exception(raised: Raised, packages: frozenset[str]) -> Exception:
    """Recreate an exception, or return a RemoteError with its text and notes.

    packages: the packages whose exceptions and records may be created, besides those of Python and totora.
    """
    error: Exception = RemoteError(raised.text)
    # Notes may have advice, which is useful without the class too. Most exceptions have none.
    with suppress(Exception):
        for note in msgspec.msgpack.decode(raised.fields or b"")["__notes__"]:
            error.add_note(note)
    packages |= _KNOWN_PACKAGES
    kind = _class_of(raised.kind, packages, Exception)
    # An exception without encoded attributes can only be created by calling its constructor, which `ANY_EXCEPTION` does
    # not allow.
    is_allowed = ANY_EXCEPTION in packages and (raised.typed or raised.fields)
    if kind is not None and issubclass(kind, Exception) and (is_allowed or _is_in(kind, packages)):
        # If the exception cannot be recreated, for example because its class differs on the node, the RemoteError
        # stays.
        with suppress(Exception):
            error = _recreated(kind, raised, packages)
    if raised.frames:
        _add_traceback(raised, error)
    # The receiver adds this advice, not the node that raised the error, because replicas compare their errors.
    if advice := django_advice(raised.kind, raised.text):
        error.add_note(advice)
    return error


def class_on_node(raised: Raised) -> type | None:
    """Return the class with which a node recreates this exception, or None if it has no such class."""
    return _class_of(raised.kind, frozenset((OWN_PROGRAM,)), Exception)


def _package_of(kind: type) -> str:
    return kind.__module__.partition(".")[0]


def _is_in(kind: type, packages: frozenset[str]) -> bool:
    return OWN_PROGRAM in packages or _package_of(kind) in packages


def _class_of(name: str, packages: frozenset[str], base: type = object) -> type | None:
    """Find the class with this encoded name without importing anything, or return None.

    With `OWN_PROGRAM`, the subclasses of `base` are searched too, which finds a class that was defined in a function.
    As with any name, its latest definition counts.
    """
    found = _imported(name)
    if found is not None or OWN_PROGRAM not in packages:
        return found
    module, _, path = name.partition(":")
    classes, seen = [base], set[int]()
    for kind in classes:
        if kind.__qualname__ == path and kind.__module__ == module:
            found = kind
        subclasses: list[type] = type.__subclasses__(kind)
        classes += (each for each in subclasses if id(each) not in seen)
        seen.update(map(id, subclasses))
    return found


def _imported(name: str) -> type | None:
    """Find the class `module:name` in the imported modules, without `getattr`, which would load lazy modules."""
    if (fixed := class_encoded_as(name)) is not None:
        return fixed
    module, _, path = ("pydantic_core:ValidationError" if name == _PYDANTIC_ERROR else name).partition(":")
    found: Any = sys.modules.get(module)
    try:
        for part in path.split("."):
            found = object.__getattribute__(found, "__dict__")[part]
    except AttributeError, KeyError:
        return None
    return found if issubclass(type(found), type) else None


def _recreated(kind: type[Exception], raised: Raised, packages: frozenset[str]) -> Exception:
    if raised.kind == _PYDANTIC_ERROR:
        return _pydantic_error(*msgspec.msgpack.decode(raised.typed or b""))
    if raised.typed is not None:
        arguments, attributes = msgspec.msgpack.decode(raised.typed)
        packages |= set(map(_package_of, (kind, *_declared_in(kind))))
        arguments = [_untagged(each, packages) for each in arguments]
    # The arguments could not be encoded, so the message takes their place.
    elif raised.arguments is None and OWN_PROGRAM in packages:
        arguments = [raised.text.partition(": ")[2]]
        attributes = {} if raised.fields is None else msgspec.msgpack.decode(raised.fields)
    else:
        arguments = msgspec.msgpack.decode(raised.arguments or b"")
        if raised.fields is None:
            return kind(*arguments)
        attributes = msgspec.msgpack.decode(raised.fields)
    if isinstance(kind.__init__, FunctionType):
        # Skip a constructor written in Python, because its parameters often differ from `args`.
        error = kind.__new__(kind, *arguments)
        BaseException.__setattr__(error, "args", arguments)
    else:
        error = kind(*arguments)
    if raised.typed is not None:
        attributes = {name: _untagged(each, packages, error) for name, each in attributes.items()}
    for name, value in attributes.items():
        # `BaseException.__setattr__` also works for classes with slots and for frozen dataclasses.
        BaseException.__setattr__(error, name, value)
    return error


def _pydantic_error(title: str, problems: list[Any]) -> Exception:
    core = sys.modules["pydantic_core"]
    details = [
        {"type": core.PydanticCustomError(kind, message), "loc": tuple(location), "input": None}
        for kind, location, message in problems
    ]
    error: Exception = core.ValidationError.from_exception_data(title, details, hide_input=True)
    return error


def _declared_in(kind: type[Exception]) -> list[type]:
    """Return the classes that the annotations of an exception and of its constructor refer to."""
    found: list[type] = []
    for owner in kind, kind.__init__:
        with suppress(NameError, TypeError):
            found += (each for hint in get_type_hints(owner).values() for each in classes_in(hint))
    return found


def _untagged(value: Any, packages: frozenset[str], owner: Exception | None = None) -> Any:
    """Recreate a value from `_tagged`. It becomes plain data if its class is outside `packages` or has changed."""
    if not isinstance(value, list):
        return value
    name, content = value
    if name in _CONTAINERS:
        return _CONTAINERS[name](_untagged(each, packages, owner) for each in content)
    if name == "self":
        return owner
    if name == "exception":
        return decode_exception(msgspec.convert(content, Raised), packages)
    if name == "class":
        return _class_of(content, packages, Exception) or content
    if name == "text":
        return _text(
            _class_of(content[0], packages, str), content[1], _untagged(content[2], packages, owner), packages
        )
    return _decoded(_class_of(name, packages), content, packages)


def _text(kind: type | None, text: str, attributes: dict[str, Any], packages: frozenset[str]) -> str:
    if kind is not None and issubclass(kind, str) and _is_in(kind, packages):
        text = str.__new__(kind, text)
        for name, value in attributes.items():
            object.__setattr__(text, name, value)
    return text


def _decoded(kind: type | None, content: bytes, packages: frozenset[str]) -> Any:
    if kind is not None and (issubclass(kind, Enum) or _is_in(kind, packages)):
        with suppress(NameError, TypeError, ValueError):
            return decoder_of(kind)(content)
    return msgspec.msgpack.decode(content)
