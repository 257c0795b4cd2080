"""Enables authentication and logs in through the JSON API."""

import json
from typing import Any

from tests.etcd.serving import Member
from tests.http.clients import Client1, connected
from totora import Address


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
