"""Uses TLS, a password, a watch and the lock service with pyetcd, a client on grpcio. Arguments: host, port, CA file."""

import sys

import grpc
import pyetcd
from google.protobuf import descriptor_pb2, message_factory
from pyetcd.etcdrpc import auth_pb2
from pyetcd.etcdrpc import rpc_pb2 as rpc

HOST, PORT, AUTHORITY = sys.argv[1:]


def connect(**login):
    return pyetcd.client(
        HOST, int(PORT), ca_cert=AUTHORITY, grpc_options=[("grpc.enable_http_proxy", 0)], **login
    )


def message(name, /, **fields):
    """The class of a message of the lock service, for which pyetcd has no stubs."""
    file = descriptor_pb2.FileDescriptorProto(name=name, syntax="proto3")
    described = file.message_type.add(name=name)
    for number, (field, kind) in enumerate(fields.items(), 1):
        described.field.add(name=field, number=number, type=f"TYPE_{kind}")
    return message_factory.GetMessages([file])[name]


LockRequest = message("LockRequest", name="BYTES", lease="INT64")
LockResponse = message("LockResponse", header="BYTES", key="BYTES")
UnlockRequest = message("UnlockRequest", key="BYTES")


def start(client, method, request):
    call = client.channel.unary_unary(
        f"/v3lockpb.Lock/{method}", response_deserializer=LockResponse.FromString
    )
    return call.future(request.SerializeToString(), metadata=client.metadata)


with connect() as anonymous:
    health = anonymous.channel.unary_stream("/grpc.health.v1.Health/Watch")(b"", wait_for_ready=True)
    assert b"\x08\x01" in health, "SERVING"
    auth = anonymous.authstub
    for user in "root", "app":
        auth.UserAdd(rpc.AuthUserAddRequest(name=user, password=f"{user}-password"))
        auth.RoleAdd(rpc.AuthRoleAddRequest(name=user))
        auth.UserGrantRole(rpc.AuthUserGrantRoleRequest(user=user, role=user))
    permission = auth_pb2.Permission(permType="READWRITE", key=b"app/", range_end=b"app0")
    auth.RoleGrantPermission(rpc.AuthRoleGrantPermissionRequest(name="app", perm=permission))
    auth.AuthEnable(rpc.AuthEnableRequest())
    assert (
        start(anonymous, "Lock", LockRequest(name=b"app/lock")).details() == "etcdserver: user name is empty"
    )

with connect(user="app", password="app-password") as app:
    assert start(app, "Lock", LockRequest(name=b"other")).code() == grpc.StatusCode.PERMISSION_DENIED
    events, cancel = app.watch_prefix("app/")
    app.put("app/color", "blue")
    assert next(events).value == app.get("app/color")[0] == b"blue"

    calls, keys = [], []
    for _ in range(3):
        calls.append(start(app, "Lock", LockRequest(name=b"app/lock", lease=app.lease(600).id)))
        keys.append(next(events).key)
    assert calls[0].result().key == keys[0]
    assert calls[1].cancel()
    assert next(events).key == keys[1], "the cancelled call leaves the queue"
    assert not calls[2].done()
    start(app, "Unlock", UnlockRequest(key=keys[0])).result()
    assert calls[2].result().key == keys[2]
    cancel()
    assert [(each.name, list(each.client_urls)) for each in app.members] == [
        ("db1", ["https://db1.example:2379"])
    ]
