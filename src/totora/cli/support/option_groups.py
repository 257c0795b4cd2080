"""`GroupedCommand`: a command whose help lists its options by task."""

from typing import Final

import click

NODE_OPTION_GROUPS: Final = {
    "Development": ("--dev",),
    "This node": (
        "--id",
        "--data",
        "--bind",
        "--supervised",
        "--grace",
        "--drain",
        "--command-dir",
        "--settle",
        "--probe",
    ),
    "Members": ("--nodes", "--join", "--discover", "--expect", "--advertise"),
    "Encryption": ("--tls-cert", "--tls-key", "--tls-ca", "--insecure-plaintext"),
    "Monitoring": ("--http", "--http-cert", "--http-key", "--http-ca", "--http-plaintext", "--json"),
    "Releases and emergencies": (
        "--hold",
        "--mixed-versions",
        "--command-timeout",
        "--migration-timeout",
        "--accept-replay",
        "--skip-entry",
    ),
    "Tuning": ("--priority", "--snapshot-bytes", "--transport"),
    "The API of etcd": (
        "--etcd",
        "--etcd-cert",
        "--etcd-key",
        "--etcd-ca",
        "--etcd-plaintext",
        "--etcd-advertise",
        "--etcd-name",
        "--etcd-token-ttl",
        "--etcd-quota-bytes",
    ),
}
"""The options of the commands that run a node, in the order of the help."""


class GroupedCommand(click.Command):
    """A command whose help lists its options in the groups of `NODE_OPTION_GROUPS`.

    Options without a group, such as --help, come last.
    """

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        options = (each for each in self.get_params(ctx) if isinstance(each, click.Option))
        left = {max(each.opts, key=len): row for each in options if (row := each.get_help_record(ctx))}
        for title, names in NODE_OPTION_GROUPS.items():
            if rows := [left.pop(name) for name in names if name in left]:
                with formatter.section(title):
                    formatter.write_dl(rows)
        with formatter.section("Other options"):
            formatter.write_dl(list(left.values()))
