"""`Authorizer`: finds the user of a call, and checks the right that `methods` requires for it."""

from contextlib import suppress

from ....errors import RaftError
from ....http.exchange import Request
from ...store import Store
from ...store.guard import denied, user_missing
from ...wire.status import EtcdError
from ..metadata import token_of
from ..methods import Right
from ..readiness import Readiness
from ..sender import ANYBODY, User
from .tokens import Tokens


class Authorizer:
    """Finds the user of a call, and checks that it has the right that the method requires.

    Most calls are accepted by `try_now`. The others are decided by `decide`, after the member has caught up.
    """

    def __init__(self, store: Store, readiness: Readiness, tokens: Tokens) -> None:
        self._store, self._readiness, self._tokens = store, readiness, tokens

    def try_now(self, right: Right, origin: Request) -> User | None:
        """Return the user if the last applied state is enough to accept the call, or None if it needs `decide`."""
        if self._needs_current_state(right):
            return None
        if not self._store.access.rights.is_enabled:
            # A token suggests that users were enabled by an entry that is not applied here yet.
            return None if token_of(origin) else ANYBODY
        try:
            return self.check(right, origin)
        except EtcdError:
            return None

    async def decide(self, right: Right, origin: Request) -> User:
        """Catch up with the cluster, and return the user of the call.

        Raises EtcdError if the user lacks the right, and RaftError if this member cannot know that.
        """
        await self._refresh(right)
        return self.check(right, origin)

    async def prepare_stream(self, right: Right, origin: Request) -> None:
        """Catch up with the cluster for a stream that `try_now` has not accepted.

        Raises RaftError or EtcdError if the client should try another member.

        Clients give up a watch whose token is refused, so only a member with the current state may refuse one.
        """
        if token_of(origin) and self._store.access.rights.is_enabled:
            await self._readiness.catch_up()
        else:
            await self._refresh(right)

    async def _refresh(self, right: Right) -> None:
        """Catch up with the cluster, because the caller's token or role may be new.

        A failure raises RaftError only if the call cannot be decided without the current state.
        """
        if self._needs_current_state(right):
            await self._readiness.catch_up()
        elif self._readiness.has_leader:
            with suppress(RaftError):
                await self._readiness.catch_up()

    def _needs_current_state(self, right: Right) -> bool:
        return right is Right.CURRENT_ROOT or not self._readiness.is_serving

    def check(self, right: Right, origin: Request) -> User:
        """Return the user that the call's token or certificate names.

        Raises EtcdError if the user lacks the right in the last applied state.
        """
        access = self._store.access
        if right is Right.ANYBODY or not access.rights.is_enabled:
            return ANYBODY
        token = token_of(origin)
        user = self._tokens.user_of(token) if token else User(origin.peer)
        if not user.name:
            raise user_missing()
        if right not in (Right.USER, Right.PERMISSION) and not access.is_root(user.name):
            raise denied()
        return user
