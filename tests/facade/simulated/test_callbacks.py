"""An error in the callback of a request affects no other call."""

import asyncio
from functools import partial

import pytest

from tests.facade.simulated.site import PLACES, Site
from totora import AppendRequest, IndexRange, InvalidRequest, Ok

SUBMITS = {
    "append": lambda caller: partial(caller.submit, AppendRequest([1])),
    "read": lambda caller: partial(caller.submit, IndexRange(1, 1)),
    "command": lambda caller: partial(caller.submit_command, 1),
    "query": lambda caller: partial(caller.submit_query, None),
}


@pytest.mark.parametrize("place", PLACES)
def test_error_of_a_callback_goes_to_the_exception_handler(place):
    async def check(site, submit, error):
        reported, responses = [], []
        site.world.loop.set_exception_handler(lambda _, context: reported.append(context["exception"]))

        def fail(_):
            raise error

        for respond in responses.append, fail, responses.append:
            submit(respond)
        await asyncio.gather(site.caller.apply(1), site.caller.query(None))
        await site.world.until(lambda: len(responses) == 2)
        assert all(isinstance(response, Ok) for response in responses)
        assert reported == [error]

    async def scenario(site):
        for submit in SUBMITS.values():
            for error in ValueError(), InvalidRequest("of the callback"), asyncio.CancelledError():
                await check(site, submit(site.caller), error)
        assert all(host.up for host in site.world.hosts.values())

    Site("memory", place).run(scenario)


def test_sender_of_a_refused_request_gets_the_error_of_its_callback():
    def require_success(response):
        raise response.error

    async def scenario(site):
        with pytest.raises(InvalidRequest):
            site.caller.submit_command("one", require_success)
        await site.caller.apply(1)

    Site("memory", "leader").run(scenario)
