"""Users and roles: requests get the answers of etcd, and users can only do what their roles permit."""

from random import Random
from typing import Any

import pytest

from tests.etcd.recorded.requests import ask, put, restored, state
from totora.classes.caller.execution import marked
from totora.classes.transactions.running import running_here
from totora.etcd.store import Answer, Store, guard, users
from totora.etcd.store.rights import Access, TokenAddRequest
from totora.etcd.store.users import TOKENS_MAX
from totora.etcd.wire import auth, kv
from totora.etcd.wire.auth import PermissionType
from totora.etcd.wire.message import Message
from totora.etcd.wire.protobuf import decode, encode
from totora.etcd.wire.status import Code

DENIED = (Code.PERMISSION_DENIED, "etcdserver: permission denied")


def change(store: Store, method: str, request: Message | None = None, user: str = "root") -> tuple[int, str]:
    """Execute a command for a user, and return the code and the text of the error."""
    answer = store.as_user.direct(user, 0, method, encode(request or auth.NoArguments()))
    return answer.code, answer.body.decode() if answer.code else ""


def read(store: Store, method: str, request: Message, user: str = "root") -> Answer:
    return store.read_as_user.direct(user, 0, method, encode(request))


def found[M: Message](kind: type[M], answer: Answer) -> M:
    assert not answer.code, answer
    return decode(kind, answer.body)


def permission(kind: PermissionType, key: bytes, range_end: bytes = b"") -> auth.RoleGrantPermissionRequest:
    return auth.RoleGrantPermissionRequest("reader", auth.Permission(kind, key, range_end))


@pytest.fixture
def store() -> Store:
    """Users are required: root, and ann, who may read keys from a to c, and change b and c0 to c5."""
    store = Store()
    for method, request in [
        ("user_add", auth.UserAddRequest("root", hashed_password="1")),
        ("user_grant_role", auth.UserGrantRoleRequest("root", "root")),
        ("role_add", auth.RoleAddRequest("reader")),
        ("role_grant_permission", permission(PermissionType.READ, b"a", b"b")),
        ("role_grant_permission", permission(PermissionType.READWRITE, b"b")),
        ("role_grant_permission", permission(PermissionType.READ, b"b", b"c")),
        ("role_grant_permission", permission(PermissionType.WRITE, b"c0", b"c5")),
        ("user_add", auth.UserAddRequest("ann", hashed_password="2")),
        ("user_grant_role", auth.UserGrantRoleRequest("ann", "reader")),
        ("auth_enable", auth.NoArguments()),
    ]:
        assert change(store, method, request, "") == (0, ""), method
    return store


@pytest.mark.slow
@pytest.mark.parametrize(
    ("request_", "may"),
    [
        (kv.RangeRequest(b"a"), True),
        (kv.RangeRequest(b"a", b"c"), True),
        (kv.RangeRequest(b"a", b"c\0"), False),
        (kv.RangeRequest(b"a", b"\0"), False),
        (kv.RangeRequest(b"c1"), False),
        (kv.WatchCreateRequest(b"a", b"c"), True),
        (kv.WatchCreateRequest(b"b", b"\0"), False),
        (kv.WatchCreateRequest(), False),
        (kv.PutRequest(b"a"), False),
        (kv.PutRequest(b"b", prev_kv=True), True),
        (kv.PutRequest(b"c1"), True),
        (kv.PutRequest(b"c1", prev_kv=True), False),
        (kv.DeleteRangeRequest(b"c1", b"c5"), True),
        (kv.DeleteRangeRequest(b"c1", b"c5", prev_kv=True), False),
        (kv.DeleteRangeRequest(b"b", b"c"), False),
        (kv.TxnRequest([kv.Compare(key=b"a")], [kv.RequestOp(request_put=kv.PutRequest(b"b"))]), True),
        (kv.TxnRequest([kv.Compare(key=b"c1")]), False),
        (kv.TxnRequest([], [], [kv.RequestOp(request_put=kv.PutRequest(b"c1", prev_kv=True))]), False),
        (
            kv.TxnRequest(
                [],
                [
                    kv.RequestOp(
                        request_txn=kv.TxnRequest(failure=[kv.RequestOp(request_range=kv.RangeRequest(b"c"))])
                    )
                ],
            ),
            False,
        ),
    ],
)
def test_roles_grant_permissions(store: Store, request_: Message, may: bool) -> None:
    assert store.access.may("ann", request_) is may
    assert store.access.may("root", request_)
    assert not store.access.may("bob", request_)
    assert Access(Store().rights).may("bob", request_)
    if not isinstance(request_, kv.WatchCreateRequest):
        methods: dict[type[Message], str] = {
            kv.PutRequest: "put",
            kv.DeleteRangeRequest: "delete_range",
            kv.TxnRequest: "txn",
            kv.RangeRequest: "range",
        }
        ask_as = store.read_as_user if isinstance(request_, kv.RangeRequest) else store.as_user
        answer = ask_as.direct("ann", 0, methods[type(request_)], encode(request_))
        assert (answer.code, answer.body.decode()) == DENIED if not may else answer.code == 0


def test_requests_without_a_user_fail(store: Store) -> None:
    """This includes those of servers that do not know yet that users are required."""
    before = state(store)
    for method, request in [
        ("put", kv.PutRequest(b"a")),
        ("range", kv.RangeRequest(b"a")),
        ("grant", kv.LeaseGrantRequest(5, 1)),
        ("watch", kv.WatchCreateRequest(b"a", start_revision=1)),
    ]:
        answer = ask(store, method, request)
        assert (answer.code, answer.body) == (Code.INVALID_ARGUMENT, b"etcdserver: user name is empty")
    assert state(store) == before


@pytest.mark.slow
@pytest.mark.parametrize(
    ("method", "request_", "code", "text"),
    [
        ("user_add", auth.UserAddRequest(), 3, "user name is empty"),
        ("user_add", auth.UserAddRequest("ann"), 9, "user name already exists"),
        ("user_delete", auth.UserRequest("bob"), 9, "user name not found"),
        ("user_delete", auth.UserRequest("root"), 3, "invalid auth management"),
        ("user_change_password", auth.UserChangePasswordRequest("bob"), 9, "user name not found"),
        ("user_grant_role", auth.UserGrantRoleRequest("bob", "reader"), 9, "user name not found"),
        ("user_grant_role", auth.UserGrantRoleRequest("ann", "writer"), 9, "role name not found"),
        ("user_revoke_role", auth.UserRevokeRoleRequest("ann", "x"), 9, "role is not granted to the user"),
        ("user_revoke_role", auth.UserRevokeRoleRequest("root", "root"), 3, "invalid auth management"),
        ("role_add", auth.RoleAddRequest(), 3, "role name is empty"),
        ("role_add", auth.RoleAddRequest("reader"), 9, "role name already exists"),
        ("role_delete", auth.RoleRequest("root"), 3, "invalid auth management"),
        ("role_delete", auth.RoleRequest("writer"), 9, "role name not found"),
        ("role_grant_permission", auth.RoleGrantPermissionRequest("reader"), 3, "permission not given"),
        ("role_grant_permission", permission(PermissionType.READ, b"b", b"a"), 3, "invalid auth management"),
        ("role_grant_permission", permission(PermissionType.READ, b""), 3, "invalid auth management"),
        (
            "role_revoke_permission",
            auth.RoleRevokePermissionRequest("reader", b"a"),
            9,
            "permission is not granted to the role",
        ),
    ],
)
def test_refused_changes(store: Store, method: str, request_: Message, code: int, text: str) -> None:
    before = state(store)
    assert change(store, method, request_) == (code, f"etcdserver: {text}")
    assert change(store, method, request_, "ann") == DENIED
    assert state(store) == before


def test_password_never_reaches_the_state(store: Store) -> None:
    before = state(store)
    for method, request in [
        ("user_add", auth.UserAddRequest("bob", "secret")),
        ("user_change_password", auth.UserChangePasswordRequest("ann", "secret")),
    ]:
        assert change(store, method, request)[0] == Code.INTERNAL
    assert state(store) == before


def test_enabling_auth_requires_root() -> None:
    store = Store()
    missing = "etcdserver: root user does not exist", "etcdserver: root user does not have root role"
    assert change(store, "auth_enable") == (Code.FAILED_PRECONDITION, missing[0])
    change(store, "user_add", auth.UserAddRequest("root"))
    assert change(store, "auth_enable") == (Code.FAILED_PRECONDITION, missing[1])
    change(store, "user_grant_role", auth.UserGrantRoleRequest("root", "root"))
    assert change(store, "auth_enable") == (0, "")
    assert found(auth.AuthStatusResponse, read(store, "auth_status", auth.NoArguments())).enabled
    assert change(store, "auth_disable", user="") == (Code.INVALID_ARGUMENT, "etcdserver: user name is empty")
    assert change(store, "auth_disable") == (0, "")
    put(store, b"a")


def test_lists_of_users_and_roles(store: Store) -> None:
    store = restored(store)
    assert found(auth.UserListResponse, read(store, "user_list", auth.NoArguments())).users == ["ann", "root"]
    assert found(auth.RoleListResponse, read(store, "role_list", auth.NoArguments())).roles == ["reader"]
    for user in ("ann", "root"):
        assert found(auth.UserGetResponse, read(store, "user_get", auth.UserRequest("ann"), user)).roles == [
            "reader"
        ]
        permissions = found(
            auth.RoleGetResponse, read(store, "role_get", auth.RoleRequest("reader"), user)
        ).perm
        assert [(each.key, each.range_end) for each in permissions] == [
            (b"a", b"b"),
            (b"b", b""),
            (b"b", b"c"),
            (b"c0", b"c5"),
        ]
    for method, request in [
        ("user_get", auth.UserRequest("root")),
        ("role_get", auth.RoleRequest("root")),
        ("user_list", auth.NoArguments()),
        ("hash_kv", auth.NoArguments()),
    ]:
        assert read(store, method, request, "ann").code == Code.PERMISSION_DENIED


def test_revoke_role(store: Store) -> None:
    assert store.access.may("ann", kv.RangeRequest(b"a"))
    assert change(
        store, "role_revoke_permission", auth.RoleRevokePermissionRequest("reader", b"a", b"b")
    ) == (0, "")
    assert not store.access.may("ann", kv.RangeRequest(b"a"))
    assert store.access.may("ann", kv.RangeRequest(b"b"))
    assert change(store, "role_delete", auth.RoleRequest("reader")) == (0, "")
    assert not store.access.may("ann", kv.RangeRequest(b"b"))
    assert found(auth.UserGetResponse, read(store, "user_get", auth.UserRequest("ann"))).roles == []


def test_password_change_invalidates_login(store: Store) -> None:
    def code(login: int) -> int:
        return store.read_as_user.direct("ann", login, "range", encode(kv.RangeRequest(b"a"))).code

    login = store.login.direct("ann")
    assert (login.is_enabled, login.password) == (True, "2")
    change(store, "role_add", auth.RoleAddRequest("other"))
    assert code(login.number) == 0
    change(store, "user_change_password", auth.UserChangePasswordRequest("ann", hashed_password="3"))
    assert code(login.number) == Code.UNAUTHENTICATED
    login = store.login.direct("ann")
    assert (code(login.number), login.password) == (0, "3")
    change(store, "user_delete", auth.UserRequest("ann"))
    assert code(login.number) == Code.UNAUTHENTICATED
    change(store, "user_add", auth.UserAddRequest("ann", options=auth.UserAddOptions(no_password=True)))
    assert code(login.number) == Code.UNAUTHENTICATED
    assert store.login.direct("ann").password is None


def test_lease_protects_the_keys_of_others(store: Store) -> None:
    """A user who may not change all keys of a lease can neither end it, renew it, nor add keys to it."""
    as_ann: list[tuple[str, Any]] = [
        ("revoke", kv.LeaseRevokeRequest(1)),
        ("keep_alive", kv.LeaseKeepAliveRequest(1)),
        ("put", kv.PutRequest(b"b", lease=1)),
        ("txn", kv.TxnRequest(failure=[kv.RequestOp(request_put=kv.PutRequest(b"b", lease=1))])),
    ]
    assert change(store, "grant", kv.LeaseGrantRequest(9, 1), "ann") == (0, "")
    assert change(store, "put", kv.PutRequest(b"z", lease=1)) == (0, "")
    for method, request in as_ann:
        assert change(store, method, request, "ann") == DENIED
    with_keys = kv.LeaseTimeToLiveRequest(1, keys=True)
    assert read(store, "time_to_live", with_keys, "ann").code == Code.PERMISSION_DENIED
    assert read(store, "time_to_live", kv.LeaseTimeToLiveRequest(1), "ann").code == 0
    assert read(store, "leases", kv.LeaseLeasesRequest(), "ann").code == Code.PERMISSION_DENIED
    assert change(store, "put", kv.PutRequest(b"z")) == (0, "")
    for method, request in reversed(as_ann):
        assert change(store, method, request, "ann") == (0, "")


@pytest.mark.slow
def test_cached_lease_rights_match_the_keys(store, monkeypatch):
    monkeypatch.setattr(guard, "KEYS_MIN", 1)
    random, seen = Random(1), set()
    for _ in range(1_500):
        key, lease = random.choice([b"b", b"c1", b"y", b"z"]), random.randint(1, 2)
        steps = [
            ("put", kv.PutRequest(key, lease=random.choice([0, lease, lease]))),
            ("delete_range", kv.DeleteRangeRequest(key)),
            ("grant", kv.LeaseGrantRequest(9, lease)),
            ("revoke", kv.LeaseRevokeRequest(lease)),
            ("role_grant_permission", permission(PermissionType(random.randrange(2)), b"z")),
        ]
        change(store, *random.choices(steps, [20, 5, 3, 1, 1])[0])
        keys = [name.encode() for name, version in store.live.items() if version.lease == lease]
        may = all(store.access.writes("ann", key) for key in keys)
        assert (change(store, "keep_alive", kv.LeaseKeepAliveRequest(lease), "ann") != DENIED) == may
        seen.add(may)
    assert seen == {True, False}


def test_puts_do_not_check_each_key_of_their_lease(store, monkeypatch):
    checks, writes = [], Access.writes
    monkeypatch.setattr(Access, "writes", lambda *args: checks.append(args) or writes(*args))
    change(store, "grant", kv.LeaseGrantRequest(9, 1))
    for number in range(300):
        assert change(store, "put", kv.PutRequest(b"c1%d" % number, lease=1), "ann") == (0, "")
    assert len(checks) < 3 * 300


def test_tokens_of_a_user_are_limited(store):
    for number in range(TOKENS_MAX + 1):
        assert change(store, "token_add", TokenAddRequest("ann", bytes([number])), "ann") == (0, "")
    assert set(restored(store).rights.users["ann"].tokens) == {bytes([n + 1]) for n in range(TOKENS_MAX)}
    assert change(store, "token_add", TokenAddRequest("root", b"x"), "ann") == DENIED


def test_entries_with_rules_3_keep_their_effect(store):
    change(store, "grant", kv.LeaseGrantRequest(9, 1))
    change(store, "put", kv.PutRequest(b"z", lease=1))
    users = store.rights.users
    with marked():
        running_here().rules = 3
        assert change(store, "keep_alive", kv.LeaseKeepAliveRequest(1), "ann") == (0, "")
        assert change(store, "token_add", TokenAddRequest("root", b"x")) == (12, "unknown method token_add")
        assert change(store, "auth_disable") == (0, "")
    assert store.rights.users == users


def test_large_request_of_a_user(store: Store) -> None:
    data = encode(kv.PutRequest(b"b", bytes(100)))
    store.stage.direct(5, data[:60])
    assert store.as_user.direct("ann", 0, "put", data[60:], 5).code == 0
    assert store.as_user.direct("ann", 0, "put", data[60:], 5).code == Code.RESOURCE_EXHAUSTED
    assert store.as_user.direct("ann", 0, "range", data).code == Code.UNIMPLEMENTED


@pytest.mark.parametrize(
    ("limit", "method", "asked"),
    [
        ("USERS_MAX", "user_add", auth.UserAddRequest("bob")),
        ("RIGHTS_BYTES_MAX", "user_add", auth.UserAddRequest("bob")),
        ("RIGHTS_BYTES_MAX", "role_add", auth.RoleAddRequest("writer")),
        ("RIGHTS_BYTES_MAX", "user_grant_role", auth.UserGrantRoleRequest("root", "reader")),
        ("RIGHTS_BYTES_MAX", "role_grant_permission", permission(PermissionType.READ, b"z")),
    ],
)
def test_permissions_are_limited(store, limit, method, asked, monkeypatch):
    monkeypatch.setattr(users, limit, 2)
    before = store.rights
    assert change(store, method, asked)[0] == Code.RESOURCE_EXHAUSTED
    assert store.rights == before
    with marked(3):
        assert change(store, method, asked) == (0, "")
    for other in [
        ("role_grant_permission", permission(PermissionType.READ, b"b")),
        ("role_revoke_permission", auth.RoleRevokePermissionRequest("reader", b"b")),
        ("user_change_password", auth.UserChangePasswordRequest("ann", hashed_password="longer")),
        ("token_add", TokenAddRequest("ann", b"digest")),
        ("user_revoke_role", auth.UserRevokeRoleRequest("ann", "reader")),
    ]:
        assert change(store, *other) == (0, "")
