"""Reads the metadata of a call, for gRPC and JSON alike.

Some clients send a value twice, which HTTP joins with a comma. The first one counts.
"""

from ...http.exchange import Request


def requires_leader(origin: Request) -> bool:
    """Return whether the client prefers an error to a member without a leader."""
    value = origin.headers.get("hasleader") or origin.headers.get("grpc-metadata-hasleader")
    return value is not None and value.partition(",")[0] == "true"


def token_of(origin: Request) -> str:
    """Return the token of a call, or empty if there is none."""
    headers = origin.headers
    for name in ("token", "grpc-metadata-token", "authorization", "grpc-metadata-authorization"):
        if name in headers and (value := headers[name].partition(",")[0]):
            return value.removeprefix("Bearer ")
    return ""
