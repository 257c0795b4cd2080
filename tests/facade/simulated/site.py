"""`Site`: a simulated cluster on which the cells of the table run."""

import asyncio
import inspect
from contextlib import AsyncExitStack
from operator import attrgetter

from tests.facade.simulated.calls import (
    MEANINGLESS,
    ROWS,
    Given,
    parameters_of,
    public_calls,
)
from tests.facade.simulated.states import STATES
from totora import Client, Err, Node, NodeStopped, OutcomeUnknown, Unavailable
from totora.sim import World

PLACES = {"leader": Node, "follower": Node, "client": Client}

HANG_S = 100
"""In virtual time, and longer than any default timeout."""

TAKES_ANYTHING = {"voter", "if_needed", "peer", "[Wanted(3, *ADDRESS, {})]"}
"""The parameters and shapes for which no value is wrong, because only its truth or its text is used."""

EXPECTED_WARNINGS = {"repaired", "volatile"}


class Site:
    """Three nodes and a client. Node 1 leads, and `caller` is the node or the client whose calls are tried."""

    def __init__(self, state, place):
        self._state, self._place = STATES[state], place
        self._is_log = state == "log"
        self.world = World(1, machine=self._state.make, entry_type=int if self._is_log else None, limit_s=1e6)

    def run(self, scenario):
        async def main(world):
            await world.start_all()
            await self.restore_leader()
            async with AsyncExitStack() as stack:
                if self._place == "client":
                    machine, ports = self._state.make(), world.client_ports(world.fork())
                    client = Client(
                        world.nodes, machine=machine, entry_type=world.entry_type, ports=lambda: ports
                    )
                    self.caller = await stack.enter_async_context(client)
                else:
                    host = world.hosts[1 if self._place == "leader" else 2]
                    machine, self.caller = host.machine, host.running
                self._command, self._query = self._state.messages(machine)
                await asyncio.gather(*self._correct_calls())
                await scenario(self)

        self.world.run(main)

    async def restore_leader(self):
        leader = await self.world.elected()
        if leader.id != 1:
            await leader.running.transfer(1)
            await self.world.elected()

    def _correct_calls(self):
        if self._is_log:
            return [self.caller.propose(self._command), self.caller.index_range(1, 1)]
        return [self.caller.apply(self._command), self.caller.query(self._query)]

    async def check(self, cell):
        """Make the wrong call between correct ones, with which it may share a request."""
        logged = len(self.world.log)
        others = self._correct_calls()
        outcome = self._begin(cell)
        others += self._correct_calls()
        async with asyncio.timeout(HANG_S):
            error = await outcome
            await asyncio.gather(*others)
        # An invalid message fails no call at once, but closes a connection with a warning.
        events = {event for _, level, event, _ in self.world.log[logged:] if level in ("warning", "error")}
        assert events <= EXPECTED_WARNINGS
        assert not isinstance(error, NodeStopped | AssertionError)
        if cell.parameter != "timeout_s":
            assert not isinstance(error, Unavailable | OutcomeUnknown), "the error advises no retry"
        # A query through a node is not checked against its annotation.
        if cell.value == MEANINGLESS and TAKES_ANYTHING.isdisjoint(cell) and cell.parameter != "query":
            assert error is not None, "the caller gets an error"
        if cell.call == "transfer":
            await self.restore_leader()

    def _begin(self, cell):
        """Make the call at once, and return a coroutine for its error or None."""
        response = asyncio.get_running_loop().create_future()
        given = {
            Given.COMMAND: self._command,
            Given.COMMANDS: [self._command],
            Given.QUERY: self._query,
            Given.CALLBACK: response.set_result,
            Given.METHOD: self.caller.read_index,
        }
        parameters = parameters_of(public_calls(type(self.caller))[cell.call])
        arguments = {
            name: given[value] if isinstance(value, Given) else value
            for name, value in ROWS[cell.call].items()
            if name in parameters
        }
        try:
            arguments[cell.parameter] = cell.argument()
            positional = [arguments.pop("ask")] if "ask" in arguments else []
            result = attrgetter(cell.call)(self.caller)(*positional, **arguments)
        except Exception as error:
            return _error_of(Err(error))
        return _error_of(response if arguments.get("respond") == response.set_result else result)


async def _error_of(result):
    try:
        if inspect.isawaitable(result):
            result = await result
        elif hasattr(result, "__anext__"):
            # An iterator over the log checks its arguments at its first step, but may then rightly wait for ever.
            step = asyncio.ensure_future(anext(result, None))
            await asyncio.wait([step], timeout=1)
            result = None if step.cancel() else step.result()
    except Exception as error:
        return error
    return result.error if isinstance(result, Err) else result if isinstance(result, Exception) else None
