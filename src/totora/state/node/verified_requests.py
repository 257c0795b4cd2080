"""`VerifiedRequests`: the requests of a node that repeats the leader's SQL, and answers only with verified rows."""

from functools import partial

from ...errors import Unavailable
from ...raft.api.backend import DeliverAnswer, Join, Receiver
from ...raft.core.messages import Propose
from ...raft.links.interface import Client
from ...raft.session.requests import Level
from ...raft.wire.client import failure
from ..apply.query import Caller
from .requests import MachineRequests


class VerifiedRequests(MachineRequests):
    """Refuses queries while the node lacks the right `query`, because its rows may have the values of another SQLite.

    Commands still pass, because their results come from the leader's entries.
    """

    def ask_machine(
        self,
        query: object,
        receiver: Receiver,
        timeout_s: float | None,
        level: Level,
        deliver: DeliverAnswer,
        caller: Caller | None = None,
    ) -> Join:
        if why := self._replica.auditor.rights.why_not("query"):
            raise Unavailable(why)
        deliver = partial(self._deliver_if_verified, deliver)
        return super().ask_machine(query, receiver, timeout_s, level, deliver, caller)

    def _deliver_if_verified(
        self, deliver: DeliverAnswer, query: object, to: Receiver, answer: object
    ) -> None:
        """Deliver an answer, unless the node has repeated the statements of another SQLite while the query waited."""
        why = self._replica.auditor.rights.why_not("query")
        deliver(query, to, Unavailable(why) if why else answer)

    def admit_proposal(self, client: Client, message: Propose) -> Propose | None:
        """Admit a proposal of a client, or tell the client why no member has verified rows.

        All nodes refuse calls then, so a mere redirection would end in a timeout that names no remedy.
        """
        admitted, auditor = super().admit_proposal(client, message), self._replica.auditor
        if self._gate.refusal is not None and (auditor.why_unverified or auditor.awaits_original):
            self._requests.reply(client, failure(message.request_id, Unavailable(self._gate.refusal)))
        return admitted
