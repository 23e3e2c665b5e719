"""Convert keys to text that is safe to display."""


def key_label(key: bytes) -> str:
    r"""Return a key as one line. Backslashes and bytes that cannot be shown are written like `\x00`."""
    text = key.decode("utf-8", "surrogateescape")
    return text if text.isprintable() and "\\" not in text else "".join(map(_escape, text))


def hex_label(key: bytes) -> str:
    r"""Return a key with each byte written like `\x00`."""
    return "".join(f"\\x{byte:02x}" for byte in key)


def _escape(letter: str) -> str:
    if letter.isprintable() and letter != "\\":
        return letter
    return hex_label(letter.encode("utf-8", "surrogateescape"))
