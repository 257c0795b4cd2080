"""Measures the outage of `deploy.sh --pause` without a pending migration, with the scripts of 0.19.0 and with these."""

import os
import time
from concurrent.futures import ThreadPoolExecutor, wait
from typing import Final

from tests.deploy.hosts.machines import DESK, IDS, Reader, hosts, say
from tests.deploy.hosts.projects import Django
from tests.deploy.hosts.upgrade import start_with_former_scripts

CALLS_MAX: Final = 15
"""How many calls of ssh may begin between the first pause of a host and the last answer with status 503."""

_LOG_CALLS: Final = """
ssh() { echo "$(date +%s.%N) ${*//$'\\n'/ }" >>~/calls; command ssh "$@"; }
export -f ssh
rm -f ~/calls
"""


def measure(reader, load, scripts):
    """Deploy with the scripts of this folder, and return the number of calls of ssh within the outage."""
    reader.run(f"cp -r {scripts}/deploy/. .")
    load.get("/about")
    refused_at = []
    with ThreadPoolExecutor(1) as pool:
        deploy = pool.submit(reader.run, _LOG_CALLS + "./deploy.sh 1 --pause")
        is_refused = False
        # The former scripts may end before the balancer uses the hosts again.
        while not wait([deploy], timeout=0.2).done or (is_refused and not deploy.exception()):
            load.statuses.clear()
            load.request("GET", "/about")
            is_refused = 503 in load.statuses
            if is_refused:
                refused_at.append(time.time())
        deploy.result()
    calls = [(float(line.split()[0]), line) for line in reader.run("cat ~/calls").splitlines()]
    paused_at = next(at for at, line in calls if line.endswith("totora-pause"))
    within = sum(paused_at <= at <= refused_at[-1] for at, _ in calls)
    say(
        f"{scripts}: status 503 for {refused_at[-1] - refused_at[0]:.1f} s, with {within} of {len(calls)} calls of ssh. "
        f"The load average is {os.getloadavg()[0]:.1f}."
    )
    return within


def measure_pauses():
    say("pause: booting the hosts")
    hosts("up")
    reader = Reader()
    load = start_with_former_scripts(reader, Django(reader))
    for _ in range(2):
        measure(reader, load, "~/former")
        assert measure(reader, load, "~/totora") <= CALLS_MAX
    for id in *IDS, DESK:
        hosts("wipe", id)
    say("pause: passed")
