"""The entrances. To add one, yield it from a function in CLUSTERS, or add such a function.

An entrance calls a method of `Node` by its name, calls `after` as soon as its caller could, and returns the outcome.
"""

from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from typing import NamedTuple

from support.ports import free_addresses
from support.settling import agreed_leader
from support.waiting import HANG_S, eventually_in_thread, run
from tests.facade.channels.pairs import blocked
from tests.facade.entrances.states import has_methods
from tests.machinery.nodes import QUICK
from tests.raft.links.own.connections import NAMES, Servers
from totora import Client, Node, RaftNode, Service, Settings, append_request, index_range
from totora.sim import Cluster


class Entrance(NamedTuple):
    """is_local: its queries reach the machine without an encoding. methods: None: all."""

    name: str
    call: Callable
    is_local: bool = True
    methods: tuple[str, ...] | None = None


class Methods:
    """Gives the methods of a machine the names that the entrances call. api: its node, client or service."""

    def __init__(self, api, machine):
        self._api, self.apply, self.query = api, machine.write, machine.read

    def run(self, method, argument):
        return self._api.run(method, argument)

    def wait(self, method, argument):
        return method.wait(argument)


def target(api, machine):
    return Methods(api, machine) if has_methods(machine) else api


def for_caller(machine):
    """A caller of methods needs an instance. Others need only the class."""
    return machine() if has_methods(machine) else machine


async def awaited(api, method, argument, after):
    future = getattr(api, method)(argument)
    after()
    return await future


async def as_coroutine(api, method, argument, after):
    coroutine = api.run(getattr(api, method), argument)
    after()
    return await coroutine


def on_new_loop(*arguments):
    return run(awaited(*arguments))


def from_thread(api, method, argument, after):
    if method != "propose":
        outcome = api.wait(getattr(api, method), argument)
        after()
        return outcome
    future = api.propose(argument)
    after()
    return api.wait(lambda: future)


def through_channels(requests, responses, is_async, method, argument, after):
    request = (append_request if method == "append" else index_range)(argument)
    with blocked(requests):
        sending = requests.send_async(request) if is_async else requests.send(request)
        after()
    if is_async:
        run(sending)
    return responses.recv(HANG_S).unwrap()


def roles(leader):
    return ("leader", leader), ("follower", leader % 3 + 1)


def elected(statuses):
    return eventually_in_thread("there is a leader", lambda: agreed_leader(statuses(), (1, 2, 3))).id


def real_network(stack: ExitStack, transport):
    """The addresses, the options of nodes and clients, and a dictionary for the nodes, by ID."""
    settings = replace(QUICK, transport="udp" if transport == "udp" else "tcp", request_timeout_s=HANG_S)
    if transport != "own":
        return free_addresses(3), {"settings": settings}, {}
    servers = stack.enter_context(Servers())
    return NAMES, {"settings": settings, **servers.options}, servers.nodes


def simulated(stack: ExitStack, hint, machine, transport, folder):
    settings = Settings(transport=transport, segment_bytes=1 << 16)
    cluster = stack.enter_context(Cluster(3, entry_type=hint, machine=machine, settings=settings))
    world = cluster.world
    attached = cluster.attach(machine()) if has_methods(machine) else None

    def call(way, id, client, *arguments):
        return cluster.call(lambda node: way(client or target(node, attached), *arguments), at=id)

    for role, id in roles(cluster.start().leader()):
        yield Entrance(f"node at the {role}", partial(call, awaited, id, None))
        yield Entrance(f"run at the {role}", partial(call, as_coroutine, id, None))
        if transport == "tcp":  # Clients do not use UDP.
            ports = partial(world.client_ports, world.fork())
            own = for_caller(machine)
            client = Client({id: world.addresses[id]}, entry_type=hint, machine=own, ports=ports)
            cluster.call(lambda _, client=client: client.start(), at=id)
            yield Entrance(
                f"client at the {role}", partial(call, awaited, id, target(client, own)), is_local=False
            )
            cluster.call(lambda _, client=client: client.stop(), at=id)


def real(stack: ExitStack, hint, machine, transport, folder):
    addresses, options, nodes = real_network(stack, transport)
    options["entry_type"] = hint
    machines = {id: machine and machine() for id in addresses}
    for id in addresses:
        nodes[id] = stack.enter_context(
            Node(id, addresses, machine=machines[id], data_dir=folder / str(id), **options)
        )
    for role, id in roles(elected(lambda: {each: node.wait(node.status) for each, node in nodes.items()})):
        apis = {"node": (nodes[id], machines[id])}
        if transport != "udp":
            own = for_caller(machine)
            apis["client"] = stack.enter_context(Client({id: addresses[id]}, machine=own, **options)), own
        for name, (api, own) in apis.items():
            called = target(api, own)
            yield Entrance(f"{name} at the {role}", partial(api.wait, awaited, called), name == "node")
            yield Entrance(f"thread of a {name} at the {role}", partial(from_thread, called), name == "node")
        if transport == "tcp" and machine is not None:
            own = for_caller(machine)
            service = Service(machine=own, nodes={id: addresses[id]}, **options)
            stack.callback(service.close)
            called = target(service, own)
            yield Entrance(f"service at the {role}", partial(on_new_loop, called), is_local=False)
            yield Entrance(f"thread of a service at the {role}", partial(from_thread, called), is_local=False)


def channels(stack: ExitStack, hint, machine, transport, folder):
    addresses, options, served = real_network(stack, transport)
    pairs = {}
    for id in addresses:
        pairs[id] = RaftNode.start(id, addresses, entry_type=hint, data_dir=":memory:", **options)
        served[id] = stack.enter_context(pairs[id][0])
    for role, id in roles(elected(lambda: {each: pair[0].status() for each, pair in pairs.items()})):
        for name in "send", "send_async":
            call = partial(through_channels, *pairs[id], name == "send_async")
            yield Entrance(f"{name} at the {role}", call, methods=("append",))


CLUSTERS = {"simulated": simulated, "real": real, "channels": channels}
