"""Imports the objects of the user, which the command line names as MODULE:NAME."""

import os
import sys
import traceback
from collections.abc import Iterable
from importlib import import_module
from pathlib import Path
from typing import Any, Final

import click

from ...facade.service.machine import ServiceMachine
from ...facade.service.service import Service
from ...raft.wire.django_advice import django_advice
from ...state.machine.listing import is_listed, is_state_machine
from .exits import Failed

DEFAULT_DATABASE: Final = "totora.sqlite.default:service"
"""The MODULE:NAME of the built-in service for an application that has only SQL connections."""

_EXAMPLE: Final = "shop.state:service"
_MISSING = sentinel("_MISSING")

objects_option = click.option(
    "--objects",
    "name",
    metavar="MODULE:NAME",
    help="Your Service, a list of objects, or a function that returns either. A built-in service needs none.",
)


def import_named(name: str) -> Any:
    """Import the value that MODULE:NAME names, also from the current directory.

    If it is a function or a class, call it and return the result. Raises UsageError for a malformed name, and Failed if
    the import or the call fails.
    """
    module_name, _, attribute = name.partition(":")
    if not module_name or not attribute:
        raise click.UsageError(f"{name!r} is not MODULE:NAME, as in {_example_for(module_name)}")
    sys.path.insert(0, "")
    try:
        module = import_module(module_name)
        found: Any = getattr(module, attribute, _MISSING)
    except Exception as error:
        # Importing the user's module may raise any error.
        why = _why_no_module(module_name, attribute) if _is_missing(module_name, error) else _describe(error)
        raise Failed(f"{name}: {why}") from error
    if found is _MISSING:
        raise Failed(f"{name}: {_why_no_attribute(module_name, attribute)}")
    is_class = isinstance(found, type)
    try:
        return found() if callable(found) else found
    except Exception as error:
        # Calling the user's function or class may raise any error.
        advice = f"; {_advice(module_name)}" if is_class and not _location(error) else ""
        raise Failed(f"{name}: {_describe(error)}{advice}") from error


def import_service(name: str) -> Service:
    """Import a `Service`. Raises the errors of `import_named`, and Failed if the name refers to something else."""
    found = import_named(name)
    if not isinstance(found, Service):
        raise Failed(f"{name} is not a Service: {_advice(name.partition(':')[0])}")
    # The built-in services need no warning, because they run no commands of the user.
    if not name.startswith("totora."):
        _warn_of_djangos_time_zone()
    return found


def _warn_of_djangos_time_zone() -> None:
    """Warn if a Django project's commands would use the host's time zone, because its settings are not loaded yet.

    Django sets the time zone of the process when it first reads its settings, which tests do before any command. The
    node does not read them itself: that would change the effect of entries that it executes again.
    """
    if not os.environ.get("DJANGO_SETTINGS_MODULE") or os.environ.get("TZ"):
        return
    conf = sys.modules.get("django.conf")
    if conf is None or not conf.settings.configured:
        click.echo(
            "totora run: warning: commands use the time zone of this host until one reads Django's settings: "
            "read `settings.TIME_ZONE` in the module of the service, or set TZ",
            err=True,
        )


def import_objects(name: str) -> list[Any]:
    """Import a `Service`, a list of objects or a single one. Raises the errors of `import_named` and `objects_in`."""
    return objects_in(import_named(name))


def machine_in(found: Any) -> ServiceMachine | None:
    """Return the state machine in a result of `import_named`, or None if it has none. Raises ConfigurationError."""
    if isinstance(found, Service):
        return found._machine
    return ServiceMachine(found, None) if is_state_machine(found) and not is_listed(found) else None


def objects_in(found: Any) -> list[Any]:
    """Return the replicated objects in a result of `import_named`. Raises Failed if it is a state machine."""
    if (machine := machine_in(found)) is not None:
        raise Failed(f"this command is only for replicated objects, and {machine.name} is a state machine")
    if isinstance(found, Service):
        return list(found.objects)
    return list(found) if isinstance(found, Iterable) else [found]


def _local_module(text: str) -> str | None:
    """Return the module below the current directory that this file name or dotted name means."""
    module = text.removeprefix("./").removesuffix(".py").replace("/", ".").removeprefix(".")
    parts = module.split(".")
    return module if all(parts) and os.path.isfile(os.path.join(*parts) + ".py") else None


def _example_for(text: str) -> str:
    """Guess the MODULE:NAME that the user has meant by an argument without a colon, for an error message."""
    before, _, last = text.rpartition(".")
    if module := _local_module(text):
        return f"{module}:service"
    return f"{module}:{last}" if (module := _local_module(before)) else _EXAMPLE


def _is_missing(module: str, error: Exception) -> bool:
    """Whether this module was not found, as opposed to one that it imports."""
    if isinstance(error, ModuleNotFoundError):
        return f"{module}.".startswith(f"{error.name}.")
    return module.startswith(".")


def _why_no_module(text: str, attribute: str) -> str:
    module = _local_module(text)
    if module is not None and module != text:
        return f"name the module as in an import: {module}:{attribute}"
    return (
        f"there is no module {text!r}: name one below the current directory, "
        f"as in {_EXAMPLE} for shop/state.py"
    )


def _why_no_attribute(name: str, attribute: str) -> str:
    module = sys.modules[name]
    file: str | None = getattr(module, "__file__", None)
    own = name.replace(".", "/") + ".py"
    if os.path.isfile(own) and (file is None or os.path.realpath(file) != os.path.realpath(own)):
        return f"another module hides {own}: rename your file"
    if hasattr(module, "__path__") and not _services_in(name):
        return f"{name} is a package: name a module in it, as in {name}.state:{attribute}"
    return f"{os.path.basename(file or name)} has no {attribute!r}: {_advice(name)}"


def _services_in(module: str) -> list[str]:
    # isinstance would evaluate lazy objects, such as the settings of Django.
    values = vars(sys.modules[module])
    return [f"{module}:{name}" for name, value in values.items() if issubclass(type(value), Service)]


def _advice(module: str) -> str:
    if services := _services_in(module):
        return f"did you mean {' or '.join(services)}?"
    return "declare service = totora.Service(...) with your objects or machine="


def _describe(error: Exception) -> str:
    kind = type(error)
    described = f"{kind.__name__}: {error}{_location(error)}"
    advice = django_advice(f"{kind.__module__}:{kind.__qualname__}", str(error))
    return described if advice is None else f"{described}\n{advice}"


def _location(error: Exception) -> str:
    """Describe the last line of the traceback that is in the user's project, or return "" if there is none.

    totora and Python may be below the current directory too, as in a clone or a home directory.
    """
    libraries = Path(__file__).parents[2], Path(traceback.__file__).parent
    for frame in reversed(traceback.extract_tb(error.__traceback__)):
        file = Path(frame.filename)
        is_library = "site-packages" in file.parts or any(map(file.is_relative_to, libraries))
        if file.is_relative_to(Path.cwd()) and not is_library:
            return f" ({file.relative_to(Path.cwd())}, line {frame.lineno})"
    return ""
