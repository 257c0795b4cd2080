"""Tests how `totora etcd` reads the flags, variables and file of etcd. No node is started."""

import shlex
import ssl
from pathlib import Path

import pytest

from tests.cli.in_process import invoke
from tests.etcd.certificates import Authority
from tests.etcd.flags import flags_of
from totora.cli.etcd.configuration import translate
from totora.cli.etcd.members import find_members, founders
from totora.cli.etcd.table import DISCOVERY, IGNORED, REFUSED, SUPPORTED
from totora.cli.support.exits import Unusable
from totora.etcd.server.compaction import Retention, Schedule

THREE = "b=http://127.0.0.1:12,a=http://127.0.0.1:11,c=http://127.0.0.1:13"

FILE = """\
# Zürich
name: 010
data-dir:
listen-client-urls: http://127.0.0.1:2379, http://[::1]:2379
proxy: off
cipher-suites: [TLS_AES_128_GCM_SHA256, TLS_AES_256_GCM_SHA384]
client-transport-security: &files
  cert-file: a.pem
  client-cert-auth: yes
peer-transport-security:
  <<: *files
  allowed-cn:
    - one
    - two
"""


@pytest.fixture(autouse=True)
def empty_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.mark.parametrize(
    ("words", "expected"),
    [
        ("--name a", {"name": "a"}),
        ("-name=a=b", {"name": "a=b"}),
        ("-name a --name b --", {"name": "b"}),
        ("--name --data-dir", {"name": "--data-dir"}),
        ("--name=", {}),
        ("-client-cert-auth --name a", {"client-cert-auth": "true", "name": "a"}),
        ("--client-cert-auth=F", {"client-cert-auth": "F"}),
        ("--experimental-initial-corrupt-check", {"experimental-initial-corrupt-check": "true"}),
    ],
)
def test_flags_have_the_syntax_of_go(words, expected):
    assert flags_of(words).values == expected


def test_variables_supply_flags_and_unknown_ones_are_named():
    flags = flags_of("--name a", ETCD_DATA_DIR="d", ETCD_WAL_DIR="", ETCD_VERSION="3", ETCDCTL_API="3")
    assert flags.values == {"name": "a", "data-dir": "d"}
    assert list(flags.ignored.values()) == [["ETCD_VERSION"]]


def test_flag_and_its_variable_conflict():
    with pytest.raises(Unusable, match="both ETCD_NAME and --name are set"):
        flags_of("--name a", ETCD_NAME="a")


def test_file_replaces_flags_and_variables():
    Path("a.yml").write_text("name: a\ncert-file: misplaced\n")
    flags = flags_of("--name b --wal-dir w", ETCD_CONFIG_FILE="a.yml", ETCD_NAME="c", ETCD_DATA_DIR="d")
    assert flags.values == {"name": "a"}
    assert list(flags.ignored.values()) == [
        ["cert-file"],
        ["--name", "--wal-dir", "ETCD_DATA_DIR", "ETCD_NAME"],
    ]
    assert flags_of("--config-file a.yml", ETCD_CONFIG_FILE="missing").values == {"name": "a"}


@pytest.mark.parametrize(
    "data",
    [
        FILE.encode(),
        FILE.encode("utf-8-sig"),
        FILE.encode("cp1252"),
        FILE.replace("\n", " \r\n").encode(),
        FILE.replace(": ", ":\t").encode(),
        FILE.replace("name:", "Name:").encode(),
        f"---\n{FILE}---\n".encode(),
    ],
    ids=["plain", "bom", "windows", "crlf", "tabs", "case", "documents"],
)
def test_file_is_read_as_people_save_it(data):
    Path("a.yml").write_bytes(data)
    assert flags_of("--config-file a.yml").values == {
        "name": "010",
        "listen-client-urls": "http://127.0.0.1:2379, http://[::1]:2379",
        "proxy": "off",
        "cipher-suites": "TLS_AES_128_GCM_SHA256,TLS_AES_256_GCM_SHA384",
        **dict.fromkeys(("cert-file", "peer-cert-file"), "a.pem"),
        **dict.fromkeys(("client-cert-auth", "peer-client-cert-auth"), "true"),
        "peer-cert-allowed-cn": "one,two",
    }


@pytest.mark.slow
@pytest.mark.parametrize(
    ("data", "expected"),
    [
        (b"name: a\n b: [", "a.yml, line 2 is not valid YAML"),
        (b"ETCD_NAME=a\n", "a.yml needs lines such as `key: value`"),
        (b"name: {a: b}", "name in a.yml needs a value"),
        (b"name: !!python/name:os.system", "not valid YAML"),
        (b"peer-transport-security: true", "peer-transport-security in a.yml needs lines"),
        (b"data-dir: Z\xfcrich", "save the file as UTF-8"),
        (b"\1", "not valid YAML"),
        ("name: a".encode("utf-16"), "save the file as UTF-8"),
        ("name: a".encode("utf-16-le"), "save the file as UTF-8"),
        pytest.param(b"- " * 2_000, "not valid YAML", id="deep"),
        pytest.param(b"#" * 300_000, "more than 262,144 bytes", id="large"),
        (b"client-transport-security: {allowed-cn: [a]}", "allowed-cn in a.yml is not supported"),
        (b"election-timeout: 1s", "election-timeout in a.yml is '1s': give a whole number"),
    ],
)
def test_invalid_file_is_refused_by_name(data, expected):
    Path("a.yml").write_bytes(data)
    with pytest.raises(Unusable, match=expected):
        translate(flags_of("--config-file a.yml"))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("words", "expected"),
    [
        ("--nmae a", "Did you mean"),
        ("--name", "--name needs a value"),
        ("--client-cert-auth true", "'true' is not a flag"),
        ("-- --", "'--' is not a flag"),
        ("--client-cert-auth=maybe", "give true or false"),
        ("--config-file missing", "cannot read missing"),
        ("--listen-client-urls 10.0.0.1:2379", "give URLs such as"),
        ("--listen-client-urls unix://etcd:0", "give URLs such as"),
        ("--listen-client-urls http://a:1/", "without a path"),
        ("--listen-metrics-urls https://a:1", "needs --cert-file and --key-file"),
        (
            "--listen-client-urls https://a:1 --cert-file a --key-file a --client-cert-auth",
            "needs --trusted-ca-file",
        ),
        (
            "--listen-peer-urls https://a:1 --peer-cert-file a --peer-key-file a",
            "needs --peer-trusted-ca-file",
        ),
        ("--listen-peer-urls https://a:1,http://a:2", "only http URLs, or only https URLs"),
        ("--initial-cluster default=https://a:1", "differ in http and https"),
        ("--initial-cluster default=http://a:1,b=http://b:0", "cannot connect to port 0"),
        ("--log-level loud", "give debug, info"),
        ("--initial-cluster default", "give members such as"),
        (f"--initial-cluster {THREE}", "has no member 'default'"),
        (
            f"--initial-cluster {THREE} --name a --initial-advertise-peer-urls http://127.0.0.1:12",
            "give both the same",
        ),
        ("--initial-cluster-state old", "give new or existing"),
        ("--initial-cluster-state existing", "needs the other members"),
        ("--heartbeat-interval 300", "at least five times"),
        ("--quota-backend-bytes 8G", "give a whole number"),
        ("--auto-compaction-retention 1d", "give a duration"),
        ("--auto-compaction-mode revision --auto-compaction-retention 1h", "give a whole number"),
        *((f"--{name}=1", f"--{name} is not supported: ") for name in (*REFUSED, *DISCOVERY)),
    ],
)
def test_invalid_flags_are_refused_before_anything_is_opened(words, expected, monkeypatch):
    monkeypatch.setattr("totora.cli.etcd.command.run", lambda *_: pytest.fail("a node would start"))
    refused = invoke("etcd", *shlex.split(words))
    assert refused.exit_code == 2
    assert expected in refused.stderr
    assert not list(Path().iterdir())


def test_flags_without_an_effect_are_named_once():
    flags = flags_of(
        "--snapshot-count 9 --auto-tls=false --peer-cert-file a --client-cert-auth=0", ETCD_CORS="*"
    )
    translate(flags)
    assert list(flags.ignored.values()) == [["ETCD_CORS", "--snapshot-count"], ["--peer-cert-file"]]


def test_flags_that_clients_depend_on_are_named_with_the_consequence():
    flags = flags_of("--max-request-bytes 10485760 --max-txn-ops 129 --enable-v2")
    translate(flags)
    assert flags.ignored == {
        "clients of version 2 of the API will fail": ["--enable-v2"],
        "more than 1,572,864 bytes in a request will be refused": ["--max-request-bytes"],
        "more than 128 operations in a transaction will be refused": ["--max-txn-ops"],
    }
    flags = flags_of("--max-request-bytes 1572864 --max-txn-ops 128 --enable-v2=false")
    translate(flags)
    assert list(flags.ignored) == ["these settings have no meaning in totora"]


def test_values_are_translated():
    found = translate(
        flags_of(
            "--heartbeat-interval 250 --election-timeout 5000 --quota-backend-bytes 0x100 --auth-token-ttl 9 "
            "--auto-compaction-retention 1h30m0.5s --listen-peer-urls http://0.0.0.0:1,http://[::1]:2"
        )
    )
    settings = found.settings
    assert (settings.heartbeat_s, settings.election_min_s, settings.election_max_s) == (0.25, 5, 10)
    assert (found.quota_bytes, found.token_ttl_s, found.retention) == (256, 9, Retention(time_s=5_400.5))
    assert found.binds == [("", 1), ("::1", 2)]
    assert translate(flags_of("--auto-compaction-retention 2")).retention == Retention(time_s=7_200)


@pytest.mark.parametrize("text", ["8e9", "8_000_000_000", "8.0e+9", "'8000000000'"])
def test_file_has_the_numbers_of_yaml(text):
    Path("a.yml").write_text(f"quota-backend-bytes: {text}")
    assert translate(flags_of("--config-file a.yml")).quota_bytes == 8 * 10**9


def test_defaults_are_those_of_etcd_and_stay_on_loopback():
    found = translate(flags_of())
    assert [*found.binds, *(port.address for port in found.ports)] == [
        ("localhost", 2380),
        ("localhost", 2379),
    ]
    assert (found.quota_bytes, found.token_ttl_s, found.bcrypt_cost, found.retention) == (
        2 << 30,
        300,
        10,
        None,
    )
    assert find_members(flags_of(), None).nodes == {1: ("localhost", 2380)}


def test_new_members_are_numbered_by_name():
    words = f"--initial-cluster {THREE} --name b --initial-advertise-peer-urls http://localhost:12"
    found = founders(flags_of(words))
    assert (found.id, found.nodes) == (2, {id: ("127.0.0.1", 10 + id) for id in (1, 2, 3)})


def test_versions_and_cipher_suites_are_applied(tmp_path):
    certificate, key = Authority(tmp_path).issue("a", "127.0.0.1")
    words = f"--listen-client-urls https://127.0.0.1:1 --cert-file {certificate} --key-file {key}"
    suites = "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384,TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256"
    flags = flags_of(f"{words} --tls-max-version TLS1.2 --cipher-suites {suites},TLS_RSA_WITH_RC4_128_SHA")
    context = translate(flags).ports[0].tls
    enabled = [each["name"] for each in context.get_ciphers() if each["protocol"] != "TLSv1.3"]
    assert enabled == ["ECDHE-RSA-AES256-GCM-SHA384", "ECDHE-ECDSA-CHACHA20-POLY1305"]
    assert context.maximum_version == ssl.TLSVersion.TLSv1_2
    assert list(flags.ignored.values()) == [["TLS_RSA_WITH_RC4_128_SHA"]]
    for more in ("--tls-min-version TLS1.3", "--cipher-suites TLS_AES_128_GCM_SHA256"):
        assert translate(flags_of(f"{words} {more}")).ports[0].tls.minimum_version == ssl.TLSVersion.TLSv1_3
    with pytest.raises(Unusable, match="at least one suite"):
        translate(flags_of(f"{words} --cipher-suites TLS_RSA_WITH_RC4_128_SHA"))


@pytest.mark.parametrize(
    ("retention", "every_s", "kept"),
    [
        (Retention(time_s=600), 600, 600),
        (Retention(time_s=7_200), 3_600, 7_200),
        (Retention(revisions=50), 300, 50),
    ],
)
def test_compaction_keeps_the_retention(retention, every_s, kept):
    """There is one revision in each second."""
    schedule = Schedule(retention)
    times = range(0, 20_000, int(schedule.step_s))
    due = [(now, first) for now in times if (first := schedule.due(now, now + 1))]
    start = max(int(retention.time_s), every_s)
    assert due == [(now, now + 1 - kept) for now in range(start, 20_000, every_s)]


def test_each_flag_has_one_meaning_and_refused_ones_are_documented():
    groups = [set(SUPPORTED), set(REFUSED), set(DISCOVERY), IGNORED]
    assert sum(map(len, groups)) == len(set().union(*groups))
    page = (Path(__file__).parents[2] / "docs/appendix/reference/etcd.md").read_text()
    assert [name for name in (*REFUSED, *DISCOVERY) if f"`--{name}`" not in page] == [
        "client-cert-allowed-cn"
    ]
