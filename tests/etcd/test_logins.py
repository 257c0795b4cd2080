"""Users log in at one member, and their tokens are valid at all members."""

from __future__ import annotations

import asyncio
import json
from pathlib import Path
from typing import Any

import pytest

from tests.aio.certificates import Authority
from tests.etcd.serving import Member, ask, serving
from tests.http.clients import Client1, connected
from tests.processes.waiting import run
from totora import Address, Node, Settings
from totora.cli.demo_cluster import free_addresses
from totora.etcd import Etcd
from totora.etcd.server import passwords

DENIED = 403, 7, "etcdserver: permission denied"
NO_USER = 400, 3, "etcdserver: user name is empty"
NO_TOKEN = 401, 16, "etcdserver: invalid auth token"


@pytest.fixture(autouse=True)
def quick_hashes(monkeypatch):
    monkeypatch.setattr(passwords, "HASH_N", 2)


async def asked(address: Address, path: str, body: dict[str, Any], token: str = "") -> Any:
    """The answer, or the status, the code and the text of an error."""
    async with connected(address) as streams:
        headers = (("authorization", token),) if token else ()
        response = await Client1(*streams).request(
            "POST", f"/v3/{path}", *headers, body=json.dumps(body).encode()
        )
        answer = json.loads(response.data)
        return answer if response.status == 200 else (response.status, answer["code"], answer["message"])


async def login(member: Member, name: str, password: str) -> str:
    answer = await asked(member.address, "auth/authenticate", {"name": name, "password": password})
    token: str = answer["token"]
    return token


async def enable(member: Member) -> None:
    """Require users: root, and ann, who may read and change the keys that begin with a."""
    range_ = {"key": "YQ==", "range_end": "Yg=="}
    for path, body in (
        ("user/add", {"name": "root", "password": "secret"}),
        ("user/grant", {"user": "root", "role": "root"}),
        ("user/add", {"name": "ann", "password": "1234"}),
        ("role/add", {"name": "writer"}),
        ("role/grant", {"name": "writer", "perm": {"permType": "READWRITE", **range_}}),
        ("user/grant", {"user": "ann", "role": "writer"}),
        ("enable", {}),
    ):
        assert "header" in await asked(member.address, f"auth/{path}", body), path


def test_users_may_do_what_their_roles_permit() -> None:
    async def scenario() -> None:
        async with serving(3) as members:
            first, second, _ = members
            assert (await ask(first.address, "/v3/auth/authenticate", {"name": "root"}))[0] == 400
            await enable(first)
            assert await asked(second.address, "kv/put", {"key": "YQ=="}) == NO_USER
            token = await login(second, "ann", "1234")
            for member in members:
                assert "header" in await asked(member.address, "kv/put", {"key": "YQ=="}, token)
                assert await asked(member.address, "kv/put", {"key": "Yg=="}, token) == DENIED
                assert await asked(member.address, "kv/range", {"key": "Yg=="}, token) == DENIED
                assert await asked(member.address, "cluster/member/remove", {"ID": "9"}, token) == DENIED
                assert await asked(member.address, "kv/put", {"key": "YQ=="}, token[:-1] + "x") == NO_TOKEN
                assert await asked(member.address, "kv/put", {"key": "YQ=="}, "x") == NO_TOKEN
            wrong = await asked(first.address, "auth/authenticate", {"name": "ann", "password": "123"})
            assert wrong == (400, 3, "etcdserver: authentication failed, invalid user ID or password")
            assert (
                await asked(first.address, "auth/authenticate", {"name": "nobody", "password": "1"}) == wrong
            )
            watched = await watch(first, token, b"b")
            assert (watched["created"], watched["canceled"]) == (True, True)
            assert "permission denied" in watched["cancel_reason"]
            assert "canceled" not in await watch(first, token, b"a")

    run(scenario())


async def watch(member: Member, token: str, key: bytes) -> dict[str, Any]:
    """Create a watch, and return the first response."""
    async with connected(member.address) as (reader, writer):
        body = b'{"create_request":{"key":"' + {b"a": b"YQ==", b"b": b"Yg=="}[key] + b'"}}'
        writer.write(
            b"POST /v3/watch HTTP/1.1\r\nhost: x\r\nauthorization: %s\r\ncontent-length: %d\r\n\r\n%s"
            % (token.encode(), len(body), body)
        )
        line = await reader.readuntil(b"}}\n")
        result: dict[str, Any] = json.loads(line[line.index(b'{"result"') :])["result"]
        return result


def test_a_token_ends_with_its_password() -> None:
    async def scenario() -> None:
        async with serving() as [member]:
            await enable(member)
            ann, root = await login(member, "ann", "1234"), await login(member, "root", "secret")
            assert "header" in await asked(
                member.address, "auth/user/changepw", {"name": "ann", "password": "new"}, root
            )
            assert await asked(member.address, "kv/put", {"key": "YQ=="}, ann) == NO_TOKEN
            again = {"name": "ann", "password": "new"}
            ann = (await asked(member.address, "auth/authenticate", again, ann))["token"]
            assert "header" in await asked(member.address, "kv/put", {"key": "YQ=="}, ann)
            assert "header" in await asked(member.address, "auth/disable", {}, root)
            assert "header" in await asked(member.address, "kv/put", {"key": "Yg=="})

    run(scenario())


def test_passwords_are_not_stored(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with serving(data_dir=tmp_path) as [member]:
            await enable(member)
            await login(member, "root", "secret")

    run(scenario())
    stored = b"".join(path.read_bytes() for path in tmp_path.rglob("*") if path.is_file())
    assert b"scrypt" in stored
    assert b"secret" not in stored


def test_a_certificate_names_the_user(tmp_path: Path) -> None:
    async def scenario() -> None:
        authority = Authority(tmp_path / "ca")
        server, _ = authority.contexts("127.0.0.1")
        async with serving(tls=server) as [member]:
            statuses = {}
            for name in "ann", "bob":
                certificate = authority.ca.issue_cert(f"{name}.example", common_name=name)
                tls = authority.without_certificate()
                certificate.configure_cert(tls)
                async with connected(member.address, tls) as streams:
                    client = Client1(*streams)
                    if name == "ann":
                        for path, body in (
                            ("user/add", {"name": "root", "password": "secret"}),
                            ("user/grant", {"user": "root", "role": "root"}),
                            ("user/add", {"name": "ann", "options": {"no_password": True}}),
                            ("user/grant", {"user": "ann", "role": "root"}),
                            ("enable", {}),
                        ):
                            data = json.dumps(body).encode()
                            assert (await client.request("POST", f"/v3/auth/{path}", body=data)).status == 200
                    statuses[name] = (
                        await client.request("POST", "/v3/kv/put", body=b'{"key":"YQ=="}')
                    ).status
            assert statuses == {"ann": 200, "bob": 403}

    run(scenario())


def test_simultaneous_logins_wait():
    async def scenario():
        async with serving() as [member]:
            await enable(member)
            tokens = await asyncio.gather(*(login(member, "ann", "1234") for _ in range(100)))
            for token in set(tokens):
                assert "header" in await asked(member.address, "kv/put", {"key": "YQ=="}, token)

    run(scenario())


def test_joining_member_answers_only_probes():
    async def scenario():
        kv, settings = Etcd(), Settings(request_timeout_s=0.1)
        node = Node(2, free_addresses(2), objects=[kv], join=True, settings=settings)
        async with node, kv.listen("127.0.0.1:0") as address:
            assert (await ask(address, "/version", method="GET"))[0] == 200
            assert (await asked(address, "maintenance/status", {}))[0] == 503
            assert (await asked(address, "watch", {"create_request": {}}))["error"]["code"] == 14

    run(scenario())
