"""What arrives and what returns equals what was sent, in value and type, or the call is refused or reported.

The caller changes each value directly after its call. Values are compared by `repr`, which names their classes.
"""

import re
import warnings
from contextlib import ExitStack
from copy import deepcopy
from itertools import product

import pytest

from tests.facade.entrances.entrances import CLUSTERS
from tests.facade.entrances.states import STATES
from tests.facade.entrances.values import NEW_ROWS, REFUSED, VALUES, Case, change, nested
from totora import ConfigurationError, InvalidRequest, Node
from totora.schema.lost_parts import result_check

pytestmark = pytest.mark.slow


def rows():
    for row in product(CLUSTERS, ("tcp", "udp", "own"), STATES, VALUES):
        cluster, transport, state, annotation = row
        if cluster == "simulated" and transport == "own":
            continue  # The simulator has a network of its own.
        if cluster != "simulated" and transport != "tcp" and annotation not in ("bytes", "dict"):
            continue  # Each real election takes seconds, and a transport sees only bytes.
        if cluster != "simulated" and annotation in NEW_ROWS:
            continue  # These rows concern only the encoding, which is the same in the simulator.
        if cluster != "simulated" and state == "methods" and annotation not in ("dict", "struct"):
            continue  # Real entrances add only the copies between threads, which mutable values show.
        if cluster != "channels" or state == "log":  # `RaftNode.start` takes no machine.
            yield row


def with_exceptions(case, state, entrance, method):
    """The differences that "Values and annotations" in the manual names."""
    if state == "methods":
        if case.value == nested(200):  # The call is one level itself.
            return Case(case.value, refusal="200 levels")
        if case.refusal == "not str":  # The error names the parameter.
            return case._replace(refusal="`value`: Expected `str`")
    elif entrance.is_local and method == "query":  # A node does not encode its own queries.
        return Case(case.value)
    if case.plain is not None:  # In place of `Any`, only a record is reported.
        return Case(case.value, case.plain)
    return case


def ends_simulation(hint, case, state, entrance, method):
    """Whether a machine would return this value from a query, although a client would get it changed.

    A node does not refuse its own query, so the simulator reports the result, as `tests/facade/records` checks. The real
    clusters show that the node returns the value itself.
    """
    if (
        state == "methods"
        or method != "query"
        or not entrance.is_local
        or (check := result_check(hint)) is None
    ):
        return False
    try:
        check(case.value)
    except ValueError:
        return True
    return False


def arrived_and_returned(entrance, method, value):
    outcome = entrance.call(method, [value] if method == "append" else value, lambda: change(value))
    if method in ("apply", "query"):
        return outcome[0], repr(outcome[1])
    (receipt,) = outcome if method == "append" else [outcome]
    (entry,) = entrance.call("index_range", receipt.index, lambda: None)
    return repr(entry.value), repr(receipt.value)


def fault_of(entrance, method, case):
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        try:
            found = arrived_and_returned(entrance, method, deepcopy(case.value))
        except InvalidRequest as error:
            return None if case.refusal and case.refusal in str(error) else f"refused: {error}"
    said = {str(each.message) for each in caught}
    if case.refusal:
        return "not refused"
    if [case.warning in text for text in said] != ([True] if case.warning else []):
        return f"warnings: {said}"
    expected = repr(case.value if case.becomes is None else case.becomes)
    return None if found == (expected, expected) else f"arrived and returned: {found}"


@pytest.mark.parametrize(("cluster", "transport", "state", "annotation"), list(rows()))
def test_value_is_kept_refused_or_reported(cluster, transport, state, annotation, tmp_path):
    hint, cases = VALUES[annotation]
    machine = STATES[state](hint)
    entry_type = None if state == "methods" else hint
    methods = ("propose", "append") if machine is None else ("apply", "query")
    with ExitStack() as stack:
        faults = [
            f"{entrance.name}, {method}({case.value!r:.60}): {fault:.200}"
            for entrance in CLUSTERS[cluster](stack, entry_type, machine, transport, tmp_path)
            for method, case in product(entrance.methods or methods, cases)
            if cluster != "simulated" or not ends_simulation(hint, case, state, entrance, method)
            if (fault := fault_of(entrance, method, with_exceptions(case, state, entrance, method)))
        ]
    assert not faults, "\n".join(faults)


@pytest.mark.parametrize(("state", "annotation"), list(product(STATES, REFUSED)))
def test_annotation_is_refused_with_its_reason(state, annotation):
    hint, reason = REFUSED[annotation]
    kind, entry_type = STATES[state](hint), None if state == "methods" else hint
    with pytest.raises(ConfigurationError, match=re.escape(reason)):
        Node(1, {1: ("127.0.0.1", 1)}, entry_type=entry_type, machine=kind and kind(), data_dir=":memory:")
