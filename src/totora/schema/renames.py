"""`probable_renames`: guesses what the fields or attributes that are gone have become.

The guess only chooses the declaration that a message suggests. No stored value is ever read under a guessed name.
"""

from collections.abc import Callable, Iterable, Sequence


def probable_renames[Gone, New](
    gone: Sequence[Gone], new: Iterable[New], *tests: Callable[[Gone, New], bool]
) -> dict[Gone, New]:
    """Pair removed fields or attributes with the new ones that they probably became. Each is in at most one pair.

    tests: whether two are alike, the strictest test first. So a vague match never takes the partner of an exact one.
    """
    unpaired = list(new)
    pairs: dict[Gone, New] = {}
    for are_alike in tests:
        for former in gone:
            if former in pairs:
                continue
            partner = next((each for each in unpaired if are_alike(former, each)), None)
            if partner is not None:
                pairs[former] = partner
                unpaired.remove(partner)
    return pairs
