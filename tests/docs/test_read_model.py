"""Runs the guide's recipe for reading one's own writes on three simulated nodes, across an election."""

import asyncio

import pytest

from tests.machinery.pages import block, guide
from totora.sim import Cluster


@pytest.mark.parametrize("seed", range(3))
def test_read_model_has_all_acknowledged_writes_across_an_election(seed):
    recipe, models = {}, {}
    exec(block(guide("start"), "python", "class Names").replace("asyncio.run(main())", ""), recipe)  # noqa: S102

    async def consume(node):
        models[node] = model = recipe["Names"](node)
        # A slow consumer lags behind each write, so that only the wait in `read` makes the answer complete.
        watch = node.watch

        async def slowly(index):
            async for entry in watch(index):
                await asyncio.sleep(1)
                yield entry

        node.watch = slowly
        await model.consume()

    def read_everywhere():
        reads = [cluster.spawn(lambda node: models[node].read(), at=id) for id in sorted(cluster.running)]
        return [each.result(within=10) for each in reads]

    with Cluster(3, seed=seed, entry_type=str) as cluster:
        for id in cluster.start().ids:
            cluster.spawn(consume, at=id)
        assert read_everywhere() == [[]] * 3
        cluster.propose("ann")
        assert read_everywhere() == [["ann"]] * 3

        last = cluster.propose("bob")
        cluster.kill(cluster.leader())
        assert read_everywhere() == [["ann", "bob"]] * 2
        # The guide warns of this: the log now ends with an entry that no consumer gets.
        assert cluster.call(lambda node: node.read_index()) > last.index
        assert read_everywhere() == [["ann", "bob"]] * 2

        cluster.propose("eve")
        assert read_everywhere() == [["ann", "bob", "eve"]] * 2
