"""Turns a seed into a set of edits and a way to deploy them."""

import time
from collections import Counter
from random import Random

from tests.classes.deploys.search import Outcome
from tests.sqlite.deploys.edits import ADDITIONS, ALL_RESULTS, SAME_ENCODING
from tests.sqlite.deploys.site import deploy_and_go_back, run

EDITS = ADDITIONS | SAME_ENCODING
EXCLUSIVE = {
    # Both replace the same annotation.
    "dict to TypedDict": "dict to dataclass",
    # Together they hide which item was renamed, so calls are refused.
    "first item of a named tuple": "renamed item of a named tuple",
    "last item of a named tuple": "renamed item of a named tuple",
}
"""The edits that are left out if a seed also has a certain other edit."""


def edits_of(seed):
    names = Random(seed).sample(sorted(EDITS), 1 + seed % 6)
    return [name for name in EDITS if name in names and EXCLUSIVE.get(name) not in names]


def outcome_of(seed, names=None):
    """Deploy the edits of this seed, or only these, and take them back."""
    began_s, random, counts = time.process_time(), Random(seed), Counter(deploys=2)
    names = edits_of(seed) if names is None else names
    positions, kills = (random.randrange(3), random.randrange(3)), random.random() < 0.3

    async def scenario(site):
        await deploy_and_go_back(site, ALL_RESULTS, [EDITS[name] for name in names], positions, kills=kills)
        counts["calls"] = site.requests

    try:
        run(scenario, seed=seed, transport=random.choice(("tcp", "udp")))
    except Exception as error:
        return Outcome(seed, type(error).__name__, f"{', '.join(names)}: {error}", counts)
    return Outcome(seed, counts=counts, processor_s=time.process_time() - began_s)


def shrunk(seed):
    """Return the outcome of a seed without the edits that its failure does not need."""
    names = edits_of(seed)
    for name in names.copy():
        fewer = [each for each in names if each != name]
        names = fewer if outcome_of(seed, fewer).kind else names
    return outcome_of(seed, names)
