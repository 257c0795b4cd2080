"""Bugs of queries that wait for a change."""

from typing import Final

from tests.mutants.bug import Bug, Mistake
from totora.raft.client.pending import RequestQueue
from totora.raft.session.engine import Engine
from totora.state.apply.calls import Calls


def _bug(name: str, breaks: str, test: str, mistake: Mistake) -> Bug:
    unlikely = "Random runs check neither the age of a NotYet nor the cost of a cancelled query."
    return Bug(name, breaks, "docs/design/reads.md", [mistake], tests=[test], unlikely=unlikely)


BUGS: Final = (
    _bug(
        "not_yet_without_confirmation",
        "A node says that nothing has changed only after a recent confirmation.",
        "test_cut_off_node_does_not_say_not_yet",
        (Engine.is_confirmed, "self._clock.now_ns() - max_age_ns", "0"),
    ),
    _bug(
        "client_keeps_old_not_yet",
        "A client passes on a NotYet only while that is recent.",
        "test_cut_off_client_does_not_say_not_yet",
        (RequestQueue.expire, "request.refusal = None", "pass"),
    ),
    _bug(
        "cancelled_query_stays_parked",
        "A node forgets a cancelled query at once.",
        "test_node_forgets_a_cancelled_query_at_once",
        (Calls._park, "self._drop_parked(wait)", "None"),
    ),
    _bug(
        "cancelled_query_is_repeated",
        "A client does not send a cancelled query again.",
        "test_client_does_not_repeat_a_cancelled_query",
        (RequestQueue.failed, "self._drop_if_cancelled(request_id)", "pass"),
    ),
)
