"""`totora check-upgrade`: tells whether a new release of your program would start with the same state."""

from dataclasses import asdict
from functools import partial
from pathlib import Path

import click

from ...facade.service.service import Service
from ...offline import upgrade_check
from ...offline.missing_declarations import Conflicts
from ..support.built_in import service_name
from ..support.exits import Failed
from ..support.options import json_option
from ..support.points import source_option
from ..support.text import count, escape, to_json
from ..support.user_code import import_named, machine_in, objects_in, objects_option


@click.command("check-upgrade")
@source_option(required=True)
@objects_option
@click.option(
    "--allow-unchecked",
    is_flag=True,
    help="Succeed if the program starts, although the data lacks the checksums or schemas to compare.",
)
@json_option
def check_upgrade(source: Path, name: str | None, allow_unchecked: bool, as_json: bool) -> None:
    """Start your program on a temporary copy of the data, without a network, and run their migrations. Fails
    unless they start with the acknowledged state. Then it prints all changes that the data does not allow, and the missing
    declarations as code to paste.

    --json: an object with index, warnings, migrated_to (a version or null), and unchecked, why_not_back and back_unless (each
    a text or null). If the data does not allow some changes: with conflicts, version (that of the declarations) and code.
    """
    program = import_named(service_name(name, source, accepts_machine=True))
    check = partial(upgrade_check.check_upgrade, source, allow_unchecked=allow_unchecked)
    try:
        if (machine := machine_in(program)) is not None:
            machine.require_temporary_files()
            report = check(machine=machine.instance, entry_type=machine.entry_type)
        else:
            report = check(program if isinstance(program, Service) else objects_in(program))
    except Conflicts as found:
        if as_json:
            click.echo(
                to_json({"conflicts": found.texts, "version": found.version, "code": "\n".join(found.code)})
            )
        else:
            click.echo("\n".join(map(escape, found.lines)))
        more = f" (and {count(len(found.texts) - 1, 'other change')})" if found.texts[1:] else ""
        raise Failed(f"{source} holds data of another type: {found.texts[0]}{more}") from found
    if as_json:
        click.echo(to_json(asdict(report)))
        return
    for warning in report.warnings:
        click.echo(f"warning: {escape(warning)}", err=True)
    if report.unchecked is None:
        click.echo(f"the program starts with the same state, up to entry {report.index:,}")
    else:
        click.echo(f"the program starts, but {report.unchecked}")
    if report.migrated_to is not None:
        click.echo(f"the migrations up to version {report.migrated_to} have run on a copy of the data")
