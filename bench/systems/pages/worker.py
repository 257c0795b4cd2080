"""A process that serves one page at a time. Its argument is a JSON object with `database` and `variables`."""

import json
import os
import sys

from bench.systems.pages.settings import set_up


def main() -> None:
    setup = json.loads(sys.argv[1])
    os.environ.update(setup["variables"])
    set_up(setup["database"])
    from bench.systems.pages.visitor import Visitor  # Its models need the settings.

    visitor = Visitor()
    others = {"fill": visitor.fill, "totals": visitor.totals}
    for command in map(json.loads, sys.stdin):
        do = command["do"]
        print(json.dumps(others[do]() if do in others else visitor.run(do, command["seconds"])), flush=True)


if __name__ == "__main__":
    main()
