"""`MethodAdmission`: the calls of other releases to a class with SQLite methods (docs/design/schemas.md#sqlite-methods)."""

from __future__ import annotations

from functools import lru_cache

from msgspec.structs import replace

from ...errors import InvalidRequest
from ...raft.wire.handshake import Hello
from ...raft.wire.object_entries import with_inner_call
from ...rules import Rule
from ...schema.interface import ANY, CallMatch, Interface
from ...schema.matching import InForce
from ...schema.method_matching import DefaultingMatch, MethodMatch
from ...state.execution.other_releases import MATCHES_MAX, CallAdmission, CallConverter, Route
from ...state.execution.releases import Releases
from ...state.replica.context import Context


class MethodAdmission(CallAdmission):
    """Converts the commands and queries of other releases, lets another member lead for them, or refuses them."""

    def __init__(self, context: Context, releases: Releases) -> None:
        super().__init__(context, releases)
        self._exact, self._defaulting = map(self._converter_of, (MethodMatch, DefaultingMatch))
        commands = {name: each for name, each in self.own.calls.items() if each.is_command}
        self._assumed = {name: replace(each, result=ANY) for name, each in commands.items()}

    def interface_of(self, hello: Hello, described: bytes) -> Interface | None:
        """Return the interface of a client with another release, or None.

        Up to release 0.15.0, a client describes no commands. Its handshake has shown that they have the parameters of
        this node, and a leader with other ones must know that. Its results are unknown, so they are sent as they are.
        """
        theirs = super().interface_of(hello, described)
        if hello.rules >= Rule.CHECKED_METHODS or not self._assumed:
            return theirs
        return Interface((theirs or self.own).calls | self._assumed, {})

    def _converter_of(self, kind: type[MethodMatch]) -> CallConverter:
        match = lru_cache(MATCHES_MAX)(kind)
        return CallConverter(self._raft, self.releases, lambda *call: match(*call, InForce(self._version)))

    def _understood(
        self, name: str, call: bytes, caller: Interface, route: Route, remaining_ns: int
    ) -> tuple[bytes, CallMatch]:
        try:
            return self._exact.understood(name, call, caller, route, remaining_ns)
        except InvalidRequest:
            # If no member that may lead has a field of the caller's result, its default must do.
            return self._defaulting.understood(name, call, caller, route, remaining_ns)

    def _refused(self, whole: bytes, why: str) -> bytes:
        """Keep the key of a refused command, because an earlier attempt with that key may have taken effect."""
        return with_inner_call(whole, super()._refused(whole, why))
