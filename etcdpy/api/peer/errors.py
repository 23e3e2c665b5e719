"""Exceptions of the peer port."""


class MalformedStream(Exception):
    """A peer sent bytes that cannot be decoded. The stream has to be closed."""


class Refused(Exception):
    """A request that is refused; `status` and `text` are the HTTP status and body of the response."""

    def __init__(self, status: int, text: str) -> None:
        super().__init__(f"{status} {text}")
        self.status = status
        self.text = text
