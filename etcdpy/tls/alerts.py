"""Puts the errors of OpenSSL into words, above all the alerts with which the other side refuses us."""

# What the alerts of the other side mean, by the end of OpenSSL's name.
_ALERTS = {
    "BAD_CERTIFICATE": "does not accept our certificate: it is revoked or invalid, or not allowed",
    "UNKNOWN_CA": "does not trust the CA of our certificate",
    "CERTIFICATE_EXPIRED": "says that our certificate has expired",
    "UNSUPPORTED_CERTIFICATE": "does not accept the key usage of our certificate",
    "CERTIFICATE_REQUIRED": "requires a client certificate",
}


def explain(error: OSError) -> str:
    """Return the text of an error, with OpenSSL's names for alerts replaced by their meaning."""
    reason = getattr(error, "reason", None)
    if not isinstance(reason, str):
        return str(error)
    meaning = _ALERTS.get(reason.partition("_ALERT_")[2])
    return reason.lower().replace("_", " ") if meaning is None else f"the other side {meaning}"
