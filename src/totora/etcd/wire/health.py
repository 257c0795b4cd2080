"""Messages of gRPC's health service (https://github.com/grpc/grpc/blob/master/doc/health-checking.md)."""

from enum import IntEnum
from typing import Annotated

from .message import Message


class ServingStatus(IntEnum):
    UNKNOWN = 0
    SERVING = 1
    NOT_SERVING = 2
    SERVICE_UNKNOWN = 3


class HealthCheckRequest(Message):
    """Ask for the health of a service. An empty name means the whole server."""

    service: Annotated[str, 1] = ""


class HealthCheckResponse(Message):
    status: Annotated[ServingStatus, 1] = ServingStatus.UNKNOWN
