"""Translates OpenSSL errors, especially TLS alerts from the remote end, into readable messages."""

# The meaning of each received TLS alert, keyed by the suffix of OpenSSL's reason code.
_ALERTS = {
    "BAD_CERTIFICATE": "does not accept our certificate: it is revoked or invalid, or not allowed",
    "UNKNOWN_CA": "does not trust the CA of our certificate",
    "CERTIFICATE_EXPIRED": "says that our certificate has expired",
    "UNSUPPORTED_CERTIFICATE": "does not accept the key usage of our certificate",
    "CERTIFICATE_REQUIRED": "requires a client certificate",
}


def explain(error: OSError) -> str:
    """Return a readable message for an error, replacing OpenSSL's alert names with their meaning."""
    reason = getattr(error, "reason", None)
    if not isinstance(reason, str):
        return str(error)
    meaning = _ALERTS.get(reason.partition("_ALERT_")[2])
    return reason.lower().replace("_", " ") if meaning is None else f"the other side {meaning}"
