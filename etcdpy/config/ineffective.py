"""Finds the flags that are set but have no effect, mostly because a flag that they depend on is not set.

Other modules warn about the remaining cases: the listeners about a certificate for a URL without TLS,
`backup_settings` about a backup without a URL, and `removed_flags` about flags that etcd has removed.
`harms` refuses the flags that would leave a port open.
"""

from collections.abc import Iterator
from fnmatch import fnmatchcase

from etcdpy.config.flags import AUDIT_STREAMS, FLAGS
lazy from etcdpy.config.settings import Config

# Patterns of flag names, and the end of the sentence "FLAG has no effect".
type Cases = Iterator[tuple[str, str]]

JWT_OPTIONS = ("sign-method", "pub-key", "priv-key", "ttl")


def find_ineffective(config: Config) -> list[str]:
    """Return a warning for each flag that has no effect, with the reason."""
    given = [name for name in FLAGS if _is_given(config, name)]
    reasons: dict[str, str] = {}
    for cases in (_member, _bootstrap, _client_tls, _peer_tls, _tls, _reporting):
        for patterns, reason in cases(config):
            for name in given:
                if any(fnmatchcase(name, pattern) for pattern in patterns.split()):
                    reasons.setdefault(name, reason)
    return [f"--{name} has no effect {reason}" for name, reason in reasons.items()]


def _is_given(config: Config, name: str) -> bool:
    """Return whether a flag requests something. Templates often spell out empty and false defaults."""
    value = getattr(config, FLAGS[name].attribute)
    return bool(value != FLAGS[name].default or (value and config.is_set(name)))


def _member(config: Config) -> Cases:
    yield "backend-bbolt-freelist-type", "in etcdpy, which does not use bbolt"
    if not config.enable_v2:
        yield "v2-allow-anonymous", "without --enable-v2"
    if not config.compaction_retention:
        yield "auto-compaction-mode", "without --auto-compaction-retention"
    if not config.features["CompactHashCheck"]:
        yield "compact-hash-check-time", "without --feature-gates=CompactHashCheck=true"
    if config.grpc_keepalive_interval_s <= 0:
        yield "grpc-keepalive-timeout", "while --grpc-keepalive-interval is 0"
    if not config.backup_url:
        yield "backup-*" if "backup-url" in config.declined else "backup-interval", "without --backup-url"
    kind, *options = config.auth_token.split(",")
    if kind != "simple":
        yield "auth-token-ttl", "without simple tokens; for JWTs, add ttl= to --auth-token"
    known = JWT_OPTIONS if kind == "jwt" else ()
    if unknown := [name for option in options if (name := option.partition("=")[0]) not in known]:
        yield "auth-token", f"in the options that this type of token lacks: {', '.join(unknown)}"


def _bootstrap(config: Config) -> Cases:
    if not config.join:
        yield "join-*", "without --join"
    if not config.discovery_srv:
        yield "discovery-srv-name", "without --discovery-srv"
    if not config.discovery_endpoints:
        yield "discovery-*-time* discovery-user discovery-password", "without --discovery-endpoints"
        yield "discovery-insecure-* discovery-*cert discovery-key", "without --discovery-endpoints"
    elif all(endpoint.startswith("http://") for endpoint in config.discovery_endpoints):
        yield "discovery-insecure-skip-* discovery-*cert discovery-key", "on http in --discovery-endpoints"
    if not config.discovery_user:
        yield "discovery-password", "without --discovery-user"


def _client_tls(config: Config) -> Cases:
    if not _serves_client_tls(config):
        yield "auto-tls", "without TLS on the client port"
        if not any(url.is_secure for url in config.join):
            yield "client-cert-file trusted-ca-file", "without TLS on the client port"
    if config.cert_file:
        yield "auto-tls", "together with --cert-file"


def _peer_tls(config: Config) -> Cases:
    checks = "peer-crl-file peer-cert-allowed-* peer-skip-client-san-verification"
    if not any(url.is_secure for url in config.listen_peer_urls):
        reason = "on incoming connections without https in --listen-peer-urls"
        yield f"{checks} peer-auto-tls peer-trusted-ca-file", reason
        if config.has_local_peer_port:
            yield "peer-client-cert-auth", reason
    if not (config.peer_client_cert_auth or config.peer_trusted_ca_file):
        yield "peer-skip-client-san-verification", "on incoming connections without --peer-trusted-ca-file"
    if config.peer_cert_file:
        yield "peer-auto-tls", "together with --peer-cert-file"
    if not config.has_peer_tls:
        yield "peer-client-cert-file", "without --peer-cert-file or --peer-trusted-ca-file"


def _tls(config: Config) -> Cases:
    if not (config.auto_tls or config.peer_auto_tls):
        yield "self-signed-cert-validity", "without --auto-tls or --peer-auto-tls"
    if not (_serves_client_tls(config) or config.has_peer_tls):
        yield "cipher-suites tls-*-version", "without TLS"


def _serves_client_tls(config: Config) -> bool:
    urls = (*config.listen_client_urls, *config.listen_client_http_urls, *config.listen_metrics_urls)
    return any(url.is_secure for url in urls)


def _reporting(config: Config) -> Cases:
    if not config.audit_log_path:
        yield "audit-log-*", "without --audit-log-path"
    elif config.audit_log_path in AUDIT_STREAMS:
        yield "audit-log-max*", "unless --audit-log-path is a file"
    if config.audit_log_level == "admin":
        yield "audit-log-skip-*", "with --audit-log-level=admin"
    if not config.enable_log_rotation:
        yield "log-rotation-config-json", "without --enable-log-rotation"
    if not config.enable_distributed_tracing:
        yield "distributed-tracing-*", "without --enable-distributed-tracing"
    if config.metrics not in ("", "basic", "extensive"):
        yield "metrics", "unless it is basic or extensive"
