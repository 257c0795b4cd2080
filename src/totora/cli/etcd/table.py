"""The flags of etcd 3.4 to 3.6, by what totora does with them."""

from typing import Final

SUPPORTED: Final[dict[str, tuple[str, str]]] = {
    "config-file": ("FILE", "YAML file. All other flags and variables are then ignored."),
    "name": ("NAME", "Name of this member. Default: default."),
    "data-dir": ("DIRECTORY", "Data directory. Default: <name>.etcd."),
    "listen-client-urls": ("URLS", "Where to serve clients. Default: http://localhost:2379."),
    "listen-client-http-urls": (
        "URLS",
        "Where to serve JSON and probes. The URLs above then serve only gRPC.",
    ),
    "listen-metrics-urls": ("URLS", "Where to serve only metrics and probes."),
    "listen-peer-urls": ("URLS", "Where to listen for members. Default: http://localhost:2380."),
    "advertise-client-urls": ("URLS", "Where clients reach this member."),
    "initial-advertise-peer-urls": ("URLS", "Where members reach this one."),
    "initial-cluster": ("MEMBERS", "NAME=URL of all members, for the first start. Default: only this one."),
    "initial-cluster-state": ("STATE", "new (the default), or existing after etcdctl member add."),
    "initial-cluster-token": ("TEXT", "Not needed, because each new cluster gets a random ID."),
    "cert-file": ("FILE", "Certificate for the https URLs of clients and metrics."),
    "key-file": ("FILE", "Its private key."),
    "trusted-ca-file": ("FILE", "Clients must show a certificate of this CA."),
    "client-cert-auth": ("", "The common name in the certificate of a client names its user."),
    "peer-cert-file": ("FILE", "Certificate for the hosts in the https URLs of this peer."),
    "peer-key-file": ("FILE", "Its private key."),
    "peer-client-cert-file": ("FILE", "Another certificate for connections to other members."),
    "peer-client-key-file": ("FILE", "Its private key."),
    "peer-trusted-ca-file": ("FILE", "Members must show a certificate of this CA."),
    "peer-client-cert-auth": ("", "Always true for https URLs."),
    "peer-cert-allowed-cn": ("NAMES", "The certificates of members need one of these common names."),
    "peer-cert-allowed-hostname": ("HOSTS", "The certificates of members must be for one of these hosts."),
    "peer-skip-client-san-verification": (
        "",
        "Members may connect from addresses that their certificates lack.",
    ),
    "cipher-suites": ("NAMES", "Allowed cipher suites of TLS 1.2."),
    "tls-min-version": ("VERSION", "TLS1.2 (the default) or TLS1.3."),
    "tls-max-version": ("VERSION", "TLS1.2 or TLS1.3 (the default)."),
    "auth-token-ttl": ("SECONDS", "The token of a login ends if it is not used for this time. Default: 300."),
    "bcrypt-cost": ("N", "Cost of the hashes of new passwords. Default: 10."),
    "enable-grpc-gateway": ("", "With =false, serve no requests in JSON."),
    "quota-backend-bytes": ("N", "Maximum size of keys and values with their history. Default: 2 GiB."),
    "auto-compaction-mode": ("MODE", "periodic (the default) or revision."),
    "auto-compaction-retention": ("AMOUNT", "History to keep: hours, a duration such as 30m, or revisions."),
    "heartbeat-interval": ("MS", "Time between the heartbeats of the leader. Default: 100."),
    "election-timeout": ("MS", "Shortest time without a leader before an election. Default: 1000."),
    "log-level": ("LEVEL", "debug, info (the default), warn, error, panic or fatal."),
    "version": ("", "Print the versions of etcd's API and of totora, and exit."),
}
"""The flags of etcd that totora supports, each with the kind of its value and its description for the help.

A flag without a kind is true or false.
"""

_CERTIFICATES: Final = (
    "create certificates with totora certs or another tool, and give them with --{}cert-file"
)
_ALLOWED: Final = "use a CA that signs only the certificates of allowed clients"
_REVOKED: Final = "remove it, and replace the CA if a certificate was revoked"

REFUSED: Final[dict[str, tuple[str, str]]] = {
    "auth-token": ("simple", "remove it: the tokens of totora are valid on all members without keys"),
    "auto-tls": ("false", _CERTIFICATES.format("")),
    "client-cert-allowed-cn": ("", _ALLOWED),
    "client-cert-allowed-hostname": ("", _ALLOWED),
    "client-crl-file": ("", _REVOKED),
    "force-new-cluster": ("false", "use totora recover"),
    "host-whitelist": ("*", "remove it, and use https URLs"),
    "peer-auto-tls": ("false", _CERTIFICATES.format("peer-")),
    "peer-crl-file": ("", _REVOKED),
    "proxy": ("off", "let clients connect to the members, or to etcd grpc-proxy"),
    "wal-dir": ("", "remove it, and put --data-dir on the disk for the log"),
}
"""The flags that totora refuses, because they ask for security or durability that it does not provide.

Each has the one harmless value that is accepted, and the advice for any other.
"""

DISCOVERY: Final = ("discovery", "discovery-endpoints", "discovery-srv")
"""The flags for etcd's discovery. They are refused at the first start, and later ignored, as they are by etcd."""

_IGNORED_SWITCHES: Final = """
    cluster-active-size cluster-remove-delay cluster-sync-interval compact-hash-check-enabled config debug
    discovery-insecure-skip-tls-verify discovery-insecure-transport enable-distributed-tracing enable-lease-checkpoint
    enable-lease-checkpoint-persist enable-log-rotation enable-pprof enable-v2 force initial-corrupt-check
    initial-election-tick-advance max-result-buffer max-retry-attempts memory-mlock next-cluster-version-compatible
    peer-election-timeout peer-heartbeat-interval pre-vote retry-interval snapshot socket-reuse-address socket-reuse-port
    stop-grpc-service-on-defrag strict-reconfig-check txn-mode-write-with-shared-buffer unsafe-no-fsync v vv
"""
_IGNORED_VALUES: Final = """
    backend-batch-interval backend-batch-limit backend-bbolt-freelist-type bootstrap-defrag-threshold-megabytes
    client-cert-file client-key-file compact-hash-check-time compaction-batch-limit compaction-sleep-interval cors
    corrupt-check-time discovery-cacert discovery-cert discovery-dial-timeout discovery-fallback discovery-keepalive-time
    discovery-keepalive-timeout discovery-key discovery-password discovery-proxy discovery-request-timeout
    discovery-srv-name discovery-token discovery-user distributed-tracing-address distributed-tracing-instance-id
    distributed-tracing-sampling-rate distributed-tracing-service-name downgrade-check-time enable-v2v3 feature-gates
    grpc-keepalive-interval grpc-keepalive-min-time grpc-keepalive-timeout log-format log-output log-outputs
    log-package-levels log-rotation-config-json logger max-concurrent-streams max-learners max-request-bytes
    max-snapshots max-txn-ops max-wals metrics proxy-dial-timeout proxy-failure-wait proxy-read-timeout
    proxy-refresh-interval proxy-write-timeout raft-read-timeout raft-write-timeout self-signed-cert-validity
    snapshot-catch-up-entries snapshot-catchup-entries snapshot-count v2-deprecation warning-apply-duration
    warning-unary-request-duration watch-progress-notify-interval
"""


def _with_experimental(names: str) -> frozenset[str]:
    """Return these flags both with and without the prefix `experimental-`, which many have in earlier
    releases of etcd.
    """
    return frozenset(prefix + name for name in names.split() for prefix in ("", "experimental-"))


IGNORED: Final = _with_experimental(_IGNORED_SWITCHES + _IGNORED_VALUES)
"""The flags of etcd that have no meaning in totora. Ignoring them makes a cluster no less secure or durable."""

SWITCHES: Final = frozenset(
    (
        *(name for name, (kind, _) in SUPPORTED.items() if not kind),
        *(name for name, (harmless, _) in REFUSED.items() if harmless == "false"),
        *_with_experimental(_IGNORED_SWITCHES),
        "experimental-peer-skip-client-san-verification",
    )
)
"""Flags that need no value."""

KNOWN: Final = frozenset((*SUPPORTED, *REFUSED, *DISCOVERY, *IGNORED, *SWITCHES))
