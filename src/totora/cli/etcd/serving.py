"""The extension for --etcd: it serves etcd's API from the store among the objects of a node."""

from collections.abc import Sequence
from contextlib import AbstractAsyncContextManager

import click

from ...classes.declaring.listing import Since
from ...etcd.api import Etcd
from ..support.listeners import ListenerOptions
from ..support.node_options import NodeOptions


def etcd_server(
    options: NodeOptions, port: ListenerOptions, objects: Sequence[object]
) -> AbstractAsyncContextManager[object]:
    """Return a context manager that serves etcd's API on this port, from the `Etcd` among the objects.

    Raises UsageError unless there is exactly one.
    """
    groups = (each.objects if isinstance(each, Since) else [each] for each in objects)
    stores = [each for group in groups for each in group if isinstance(each, Etcd)]
    if len(stores) != 1:
        raise click.UsageError("--etcd needs one totora.etcd.Etcd() among the objects of the service")
    return stores[0].listen(
        port.address,
        tls=port.context(options.security),
        insecure_plaintext=port.allows_plaintext(options.security),
        advertise=options.etcd_advertise,
        name=options.etcd_name,
        token_ttl_s=options.etcd_token_ttl,
    )
