"""`Barriers`: processes wait for each other."""

from typing import Final

from ..classes.ready_made.barriers import Barriers as Machine
from ..state.methods.wrapper import Options
from .acquiring import Acquisition
from .holding import TTL_S, LeaseKeeper, ttl_ns_of
from .requests import ReadyMade, waits


class Barriers(ReadyMade[Machine]):
    """Barriers by name. Pass it to `Node(..., objects=[...])` and to every `Client`."""

    def __init__(self, name: str | None = None) -> None:
        super().__init__(Machine(name))
        self._keeper: Final = LeaseKeeper(self.machine)

    @waits
    async def wait(
        self, options: Options, name: str, size: int, *, timeout_s: float | None = None, ttl_s: float = TTL_S
    ) -> None:
        """Wait until `size` processes have arrived at the barrier.

        Then all of them continue, and the barrier can be used again.

        timeout_s: the maximum time to wait. Default: no limit.
        ttl_s: the time in seconds for which a process that crashes while it waits is still counted.

        Raises NotYet if not all processes arrive in time. Then this process is no longer counted. After LeaseLost and
        OutcomeUnknown, the other processes may have continued.

        Example::

            await barriers.wait("loaded", 1)    # 1 process: it continues at once
        """
        ttl_ns = ttl_ns_of(ttl_s)
        acquisition = Acquisition(
            keeper=self._keeper,
            options=options,
            what=f"the place at barrier {name!r}",
            ttl_ns=ttl_ns,
            request=lambda timeout_s: self.machine.arrive.using(timeout_s=timeout_s)(name, size, ttl_ns),
            result_of=self.machine.is_through,
            handle=lambda held, _: held.release(),  # The release starts at the call, before it is awaited.
            retries=False,
            # An arrival cannot be taken back, because even one that comes after the timeout could open the barrier.
            is_reversible=False,
        )
        released = await acquisition.run(options.get("timeout_s") if timeout_s is None else timeout_s)
        assert released is not None, "it was waited for"
        await released
