"""Reads the metadata of a call, for gRPC and JSON alike."""

from __future__ import annotations

from ...http.exchange import Request

__all__ = ["metadata", "token_of"]


def metadata(origin: Request, name: str) -> str:
    """The first value with this name; empty: there is none. Some clients send a value twice, which HTTP joins with a comma."""
    headers = origin.headers
    value = headers.get(name) or headers.get("grpc-metadata-" + name)
    return value.partition(",")[0] if value else ""


def token_of(origin: Request) -> str:
    """The token of a call; empty: there is none."""
    return (metadata(origin, "token") or metadata(origin, "authorization")).removeprefix("Bearer ")
