"""Users log in at one member, and their tokens are valid at all members."""

import asyncio
import hashlib
import hmac
import json
import sys
from base64 import b64decode
from importlib.util import module_from_spec
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from support.waiting import run
from tests.etcd.logins import asked, enable, login
from tests.etcd.serving import Member, ask, call, serving
from tests.http.clients import Client1, connected
from tests.machinery.certificates import Authority
from totora import Client, ConfigurationError, EntryTooLarge
from totora.etcd import Etcd, EtcdError, PutRequest
from totora.etcd.server.auth import passwords
from totora.etcd.server.listener import Port, serve
from totora.etcd.store import requests
from totora.etcd.store.users import TOKENS_MAX
from totora.etcd.wire import auth

DENIED = 403, 7, "etcdserver: permission denied"
NO_USER = 400, 3, "etcdserver: user name is empty"
NO_TOKEN = 401, 16, "etcdserver: invalid auth token"


@pytest.fixture(autouse=True)
def quick_hashes(monkeypatch):
    monkeypatch.setattr(passwords, "HASH_N", 2)


@pytest.mark.slow
def test_roles_grant_permissions() -> None:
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


@pytest.mark.slow
def test_password_change_invalidates_token() -> None:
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


@pytest.mark.slow
def test_passwords_are_not_stored(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with serving(data_dir=tmp_path) as [member]:
            await enable(member)
            await login(member, "root", "secret")

    run(scenario())
    stored = b"".join(path.read_bytes() for path in tmp_path.rglob("*") if path.is_file())
    assert b"scrypt" in stored
    assert b"secret" not in stored


@pytest.mark.slow
def test_certificate_names_the_user(tmp_path: Path) -> None:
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


@pytest.mark.slow
def test_simultaneous_logins_wait():
    async def scenario():
        async with serving() as [member]:
            await enable(member)
            issued = await asyncio.gather(*(login(member, "ann", "1234") for _ in range(100)))
            for token in set(issued):
                assert "header" in await asked(member.address, "kv/put", {"key": "YQ=="}, token)

    run(scenario())


async def may_write(member, token):
    answer = await asked(member.address, "kv/put", {"key": "YQ=="}, token)
    assert "header" in answer or answer == NO_TOKEN
    return answer != NO_TOKEN


def test_login_queue_is_limited():
    queue = passwords.Passwords()
    half = bytes(passwords.LOGINS_MAX * passwords.LOGIN_BYTES // 2)
    for _ in range(2):
        with queue.queued(half), pytest.raises(EtcdError, match="too many requests"), queue.queued(half):
            pass


def test_cancelled_logins_compute_no_hash(monkeypatch):
    hashed = []
    monkeypatch.setattr(hashlib, "scrypt", lambda password, **_: hashed.append(password) or bytes(96))

    async def scenario():
        queue = passwords.Passwords()
        *gone, last = (asyncio.create_task(queue.hash(password)) for password in "abcd")
        await asyncio.sleep(0)
        for task in gone:
            task.cancel()
        await last

    run(scenario())
    assert hashed == [b"a", b"d"]


@pytest.mark.slow
def test_missing_password_permits_no_login():
    async def scenario():
        async with serving() as [member]:
            await enable(member)
            root = await login(member, "root", "secret")
            for path, name in ("auth/user/changepw", "ann"), ("auth/user/add", "bob"):
                refused = await asked(member.address, path, {"name": name, "hashedPassword": "eA=="}, root)
                assert refused[1] == 3
                assert "hashedPassword" in refused[2]
                assert "header" in await asked(member.address, path, {"name": name}, root)
                for password in "", "1234":
                    answer = await asked(
                        member.address, "auth/authenticate", {"name": name, "password": password}
                    )
                    assert answer[:2] == (400, 3)

    run(scenario())


@pytest.mark.slow
def test_forms_of_the_token_header():
    async def scenario():
        async with serving() as [member], connected(member.address) as streams:
            await enable(member)
            token, client = await login(member, "ann", "1234"), Client1(*streams)
            for header in (
                ("token", token),
                ("grpc-metadata-token", token),
                ("authorization", f"Bearer {token}"),
            ):
                for times in 1, 2:
                    response = await client.request("POST", "/v3/maintenance/status", *[header] * times)
                    assert response.status == 200, (header, times)

    run(scenario())


@pytest.mark.slow
def test_disabling_users_ends_tokens():
    async def scenario():
        async with serving() as [member]:
            await enable(member)
            old = await login(member, "root", "secret")
            for path in "auth/disable", "auth/enable":
                assert "header" in await asked(member.address, path, {}, old)
            assert await may_write(member, await login(member, "root", "secret"))
            assert not await may_write(member, old)

    run(scenario())


@pytest.mark.slow
def test_stored_data_gives_no_token(tmp_path):
    async def scenario():
        async with serving(data_dir=tmp_path) as [member]:
            await enable(member)
            token = await login(member, "root", "secret")
            await member.node.snapshot()
            root = member.kv.machine.rights.users["root"]
            claims = token.rpartition(".")[0]
            for key in root.password.encode(), b64decode(root.password.split(".")[2]), *root.tokens:
                for guess in (
                    f"cm9vdA==.0.{hmac.digest(key, b'0.root', 'sha256').hex()}",
                    f"{claims}.{hmac.digest(key, claims.encode(), 'sha256').hex()}",
                    f"{claims}.{key.hex()}",
                ):
                    assert not await may_write(member, guess)
            nodes = {1: member.node.address}
        async with serving(nodes=nodes, data_dir=tmp_path) as [member]:
            assert await may_write(member, token)
        return token.rpartition(".")[2]

    code = run(scenario())
    stored = b"".join(path.read_bytes() for path in tmp_path.rglob("*") if path.is_file())
    assert code.encode() not in stored
    assert bytes.fromhex(code) not in stored


@pytest.mark.slow
def test_token_lifetime(monkeypatch):
    clock = SimpleNamespace(now_s=10**9)

    async def scenario():
        async with serving() as [unlimited], unlimited.kv.listen("127.0.0.1:0", token_ttl_s=100) as address:
            monkeypatch.setattr(type(unlimited.node.clock), "wall_ns", lambda _: clock.now_s * 10**9)
            limited = unlimited._replace(address=address)
            await enable(limited)
            assert not await may_write(limited, await login(unlimited, "ann", "1234"))
            token = await login(limited, "ann", "1234")
            for _ in range(96):
                clock.now_s += 1
                latest = await login(limited, "ann", "1234")
            assert await may_write(limited, token), "later logins do not displace it"
            clock.now_s += 4
            name, number, expiry, code = token.split(".")
            for member in limited, unlimited:
                assert not await may_write(member, token)
                assert not await may_write(member, f"{name}.{number}.{expiry}0.{code}")
                assert await may_write(member, latest)

    run(scenario())


@pytest.mark.slow
@pytest.mark.parametrize("end", ["no use", "password", "deletion", "disabling"])
def test_use_extends_a_token_as_in_etcd(monkeypatch, end):
    clock = SimpleNamespace(now_s=10**9)
    options = {"advertise": None, "name": None, "quota_bytes": 1 << 20, "bcrypt_cost": None}

    async def scenario():
        async with serving() as [other]:
            ports = [Port(("127.0.0.1", 0), None)]
            async with serve(
                other.kv.machine, ports, token_ttl_s=100, extends_tokens=True, **options
            ) as address:
                monkeypatch.setattr(type(other.node.clock), "wall_ns", lambda _: clock.now_s * 10**9)
                member = other._replace(address=address)
                await enable(member)
                unused = await login(member, "ann", "1234")
                clock.now_s += 10
                token = await login(member, "ann", "1234")
                for _ in range(TOKENS_MAX + 1):
                    clock.now_s += 90
                    await login(member, "ann", "1234")  # Another client of the same user.
                    assert await may_write(member, token)
                assert not await may_write(member, unused)
                ann, root = {"name": "ann", "password": "1234"}, await login(member, "root", "secret")
                changes = {
                    "password": [("user/changepw", ann)],
                    "deletion": [
                        ("user/delete", {"name": "ann"}),
                        ("user/add", ann),
                        ("user/grant", {"user": "ann", "role": "writer"}),
                    ],
                    "disabling": [("disable", {}), ("enable", {})],
                }
                for path, body in changes.get(end, ()):
                    assert "header" in await asked(address, f"auth/{path}", body, root)
                clock.now_s += 100 if end == "no use" else 0
                assert not await may_write(member, token)

    run(scenario())


@pytest.mark.parametrize("ttl_s", [0, -1, float("nan"), float("inf")])
def test_invalid_lifetime(ttl_s):
    with pytest.raises(ConfigurationError, match="lifetime of tokens"):
        Etcd().listen("127.0.0.1:0", token_ttl_s=ttl_s)


@pytest.mark.slow
def test_python_calls_have_a_user():
    async def scenario():
        async with serving() as [member]:
            await enable(member)
            revision = await member.kv.put("b", "for root")
            assert (await anext(member.kv.watch(revision=revision))).kv.value == b"for root"
            async with Client({1: member.node.address}, objects=[ann := Etcd(user="ann")]):
                await ann.put("a", "1", lease=await ann.grant(60))
                for refused in ann.get("b"), ann.put("b", ""), anext(ann.watch("b")), ann.compact(revision):
                    with pytest.raises(EtcdError, match="permission denied"):
                        await refused

    run(scenario())


@pytest.mark.slow
@pytest.mark.parametrize("caller", ["node", "client"])
def test_python_calls_have_the_limits_of_the_node(caller):
    async def scenario():
        async with (
            serving(quota_bytes=2_000_000) as [member],
            Client({1: member.node.address}, objects=[remote := Etcd()]),
        ):
            kv = member.kv if caller == "node" else remote
            with pytest.raises(EntryTooLarge):
                await kv.put("a", bytes(1_600_000))
            await kv.put("a", bytes(1_200_000))
            for refused in kv.put("b", bytes(900_000)), kv.txn([], [PutRequest(b"b", bytes(900_000))]):
                with pytest.raises(EtcdError, match="database space exceeded"):
                    await refused
            assert len((await kv.get("a")).value) == 1_200_000
            assert await kv.delete("a")

    run(scenario())


def test_python_leases_count_against_the_quota(monkeypatch):
    monkeypatch.setattr(requests, "FREE_KEYS", 0)

    async def scenario():
        async with serving(quota_bytes=3 * requests.KEY_BYTES_MIN) as [member]:
            leases = [await member.kv.grant(600) for _ in range(3)]
            with pytest.raises(EtcdError, match="database space exceeded"):
                await member.kv.grant(600)
            assert await member.kv.keep_alive(leases[0])
            await member.kv.revoke(leases[0])
            assert await member.kv.grant(600)

    run(scenario())


@pytest.mark.slow
def test_bcrypt_passwords_log_in_at_all_members():
    async def scenario():
        async with serving() as [plain], plain.kv.listen("127.0.0.1:0", bcrypt_cost=4) as address:
            await enable(member := plain._replace(address=address))
            assert plain.kv.machine.rights.users["ann"].password.startswith("$2a$04$")
            token = await login(member, "ann", "1234")
            assert token == await login(plain, "ann", "1234")
            assert "header" in await asked(plain.address, "kv/put", {"key": "YQ=="}, token)
            for name, password in (("ann", "123"), ("ann", ""), ("ann", "1" * 99), ("nobody", "1" * 99)):
                refused = await asked(address, "auth/authenticate", {"name": name, "password": password})
                assert refused[:2] == (400, 3)
            root, long = await login(member, "root", "secret"), {"name": "bob", "password": "é" * 37}
            refused = await asked(address, "auth/user/add", long, root)
            assert refused == (400, 3, "a password has at most 72 bytes")

    run(scenario())


def test_key_of_a_bcrypt_password_is_not_in_its_hash():
    async def scenario():
        queue = passwords.Passwords(4)
        stored = await queue.hash("x" * 72)
        key = await queue.check("x" * 72, stored)
        assert key[-31:] != stored.encode()[-31:]
        assert await queue.check("x" * 80, stored) == key  # As in etcd.
        for damaged in ("", "$2a$04$", stored[:-1], stored.replace("$04$", "$99$")):
            assert await queue.check("x" * 72, damaged) is None

    run(scenario())


def test_bcrypt_needs_a_valid_cost_and_its_package(monkeypatch):
    for cost in (3, 32):
        with pytest.raises(ConfigurationError, match="from 4 to 31"):
            passwords.Passwords(cost)
    stored = run(passwords.Passwords(4).hash("x"))
    monkeypatch.setitem(sys.modules, "bcrypt", None)
    # The lazy import in `passwords` has already found the package, so the test needs a new copy of that module.
    without_bcrypt = module_from_spec(passwords.__spec__)
    passwords.__spec__.loader.exec_module(without_bcrypt)
    with pytest.raises(ConfigurationError, match="its extra `etcd`"):
        without_bcrypt.Passwords(4)
    with pytest.raises(EtcdError, match="its extra `etcd`"):
        run(without_bcrypt.Passwords().check("x", stored))


@pytest.mark.slow
@pytest.mark.parametrize("password", ["süß".encode("latin-1"), b"\xed\xa0\x80", "süß".encode()])
def test_password_is_any_bytes(password: bytes) -> None:
    async def scenario() -> None:
        async with serving() as [member]:

            async def succeeds(method: str, name: bytes, secret: bytes) -> bool:
                request = b"\x0a%c%s\x12%c%s" % (len(name), name, len(secret), secret)
                answer = await call(member.address, f"Auth/{method}", request, auth.AuthenticateResponse)
                assert not isinstance(answer, tuple) or "invalid user ID or password" in answer[1]
                return not isinstance(answer, tuple)

            assert await succeeds("UserAdd", b"bea", password)
            assert await succeeds("UserAdd", b"cem", b"first")
            assert await succeeds("UserChangePassword", b"cem", password)
            await enable(member)
            for name in b"bea", b"cem":
                assert await succeeds("Authenticate", name, password)
                assert not await succeeds("Authenticate", name, password[:-1] + b"\xfe")

    run(scenario())
