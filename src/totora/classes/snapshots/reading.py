"""Turns the fragments of a snapshot into parts for a restore, without holding a whole backlog as one of them."""

from collections.abc import Iterable, Iterator, Mapping

from ...state.machine.fragment import Fragment
from ..declaring.replicated import Replicated
from ..store.parts import head_of
from ..store.pieces import split_stream
from ..values.attributes import BacklogAttribute, state_of


def short_parts(objects: Mapping[str, Replicated], fragments: Iterable[Fragment]) -> Iterator[bytes]:
    """Join the fragments of a snapshot into the parts that a restore reads.

    A large `Backlog`, such as the jobs of a queue, is split into several parts, so that it is not held as a whole.
    Where it is split depends only on its bytes, not on the boundaries of the fragments.
    """
    heads = tuple(
        head_of(name, attribute.stored)
        for name, replica in objects.items()
        for attribute in state_of(type(replica)).attributes.values()
        if isinstance(attribute, BacklogAttribute)
    )
    rest = (each for each in fragments if each.data or each.ends_part)
    for first in rest:
        if first.data.startswith(heads):
            head = next(filter(first.data.startswith, heads))
            value = _data_of(first._replace(data=first.data[len(head) :]), rest)
            yield from (head + piece for piece in split_stream(value))
        else:
            yield b"".join(_data_of(first, rest))


def _data_of(fragment: Fragment, rest: Iterator[Fragment]) -> Iterator[bytes]:
    """Yield the bytes of this fragment and of the following ones, up to the end of their snapshot part."""
    yield fragment.data
    while not fragment.ends_part and (following := next(rest, None)) is not None:
        fragment = following
        yield fragment.data
