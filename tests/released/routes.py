"""Print the HTTP routes, gRPC methods, metrics and status fields of the installed totora as JSON."""

import json
import sys
import tempfile
from pathlib import Path

from support.waiting import eventually_in_thread
from tests.released.servers import Servers, request
from totora.etcd.server.methods import BY_GRPC_PATH, BY_JSON_PATH

PROBES = "/version", "/health", "/readyz", "/livez", "/metrics"
MONITORING = "/", "/metrics", "/livez", "/readyz", "/status", "/cluster"
"""The source has no table of these two kinds of routes, so a release that adds one adds it here."""


def main():
    with tempfile.TemporaryDirectory() as folder, Servers(Path(folder), 2) as servers:
        servers.start(1)
        servers.start(2)
        servers.wait()
        for address in servers.http.values():
            eventually_in_thread("it is ready", lambda address=address: request(address, "/readyz")[0] == 200)
        found = {
            "grpc": sorted(BY_GRPC_PATH),
            "gateway": sorted(BY_JSON_PATH),
            "probes": PROBES,
            "monitoring": MONITORING,
            "metrics": sorted(servers.metrics()),
            "status": sorted(json.loads(request(servers.http[1], "/status")[1])),
        }
    json.dump(found, sys.stdout)


if __name__ == "__main__":
    main()
