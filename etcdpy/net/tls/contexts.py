"""TLS contexts for all ports and outgoing connections. They verify like etcd and reload changed files.

`Connection` receives the remote certificates through OpenSSL's message callback, before OpenSSL verifies
them. If our verifier accepts them, the connection switches to a context that trusts only their anchor (see
`anchors`). Anchor contexts have no callback, so there is no overhead per TLS record. Otherwise the connection
stays in the context with the whole CA file, where OpenSSL usually rejects it with the appropriate alert.

The verifier alone makes the final decision, at the end of the handshake and also for resumed sessions. The
decision never depends on the callback or on OpenSSL.

Trusted certificates cannot be removed from a context, so changed files get a new one.
"""

import contextvars
import ssl
from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

from etcdpy.net.tls import der, openssl
from etcdpy.net.tls.alerts import explain
from etcdpy.net.tls.anchors import anchor_pem, choose_anchor
from etcdpy.net.tls.certificates import BadCertificate
from etcdpy.net.tls.chains import complete_chain, direct_chain
from etcdpy.net.tls.files import READ_BYTES_MAX, read_authorities, read_key_pair
from etcdpy.net.tls.identity import RevocationLists
from etcdpy.net.tls.sessions import SessionLimit, peek_session_id
from etcdpy.net.tls.settings import BadTls, FileContent, Setup, configure_protocol
from etcdpy.net.tls.syntax import check_syntax
from etcdpy.net.tls.verifier import Chain, Verified, Verifier, now
from etcdpy.net.tls.watched_files import WatchedFiles

# Maximum number of cached anchor contexts: one per issuing CA or unusual leaf. Creating one takes about 1 ms.
ANCHORS_MAX = 256
# Maximum number of distinct warnings that a context logs. Each is logged once.
WARNINGS_MAX = 256
_HANDSHAKE_RECORD = 22
_CERTIFICATE_MESSAGE = 11

remote_address: contextvars.ContextVar[str] = contextvars.ContextVar("remote_address", default="")
"""The remote address of the connection being accepted. asyncio does not pass it to the SSL context."""


class Observer:
    """Receives the events of a TLS context. This base class ignores them."""

    def reloaded(self) -> None:
        """Called after changed certificate files have been loaded."""

    def reload_failed(self, error: str) -> None:
        """Called when a reload fails, unless the previous attempt failed with the same error."""

    def tolerated(self, flaw: str) -> None:
        """Called once for each flaw in the way that a file is saved, such as a byte order mark."""

    def failed(self, remote: str, error: str) -> None:
        """Called when a handshake fails, regardless of which side rejected it."""


class ReloadingContext(ssl.SSLContext):
    """An SSL context that reloads its certificate files. It supports only `wrap_bio`, which asyncio uses.

    If the changed files are unusable, for example because only the key was replaced, the previous files stay
    in use and each handshake retries the reload. The constructor raises `BadTls`.

    Args:
        may_block: handshakes run in a thread that may block on file I/O (see `WatchedFiles`).

    Attributes:
        server_name: if set, servers are verified against this name instead of their host names.
        delays_refusals: raise a rejection only at the next handshake step. Otherwise asyncio closes the
            failed connection without sending the TLS alert that gives the reason.
    """

    def __new__(
        cls, setup: Setup, observer: Observer | None = None, *, may_block: bool = False
    ) -> ReloadingContext:
        return super().__new__(cls, _protocol(setup))

    def __init__(self, setup: Setup, observer: Observer | None = None, *, may_block: bool = False) -> None:
        self.setup = setup
        self.observer = observer or Observer()
        self.server_name = ""
        self.delays_refusals = False
        self._warnings: set[str] = set()
        self._reload_error = ""
        sources = {"cert": setup.cert, "key": setup.key, "ca": setup.ca}
        self._paths = {
            name: Path(source) for name, source in sources.items() if isinstance(source, str | Path)
        }
        self._files = WatchedFiles(list(self._paths.values()), READ_BYTES_MAX, may_block=may_block)
        self._contents = self._files.read()
        # The system's CAs are read only once: they are many files, and may be on any mount.
        use = der.CLIENT_AUTH if setup.is_server else der.SERVER_AUTH
        self._system_cas = openssl.system_authorities(use) if setup.verifies and setup.ca is None else ()
        try:
            self._revocations = None if setup.crl is None else RevocationLists(setup.crl)
        except BadCertificate as error:
            raise BadTls(str(error)) from error
        self._current = self._load(self._contents)

    def wrap_bio(
        self,
        incoming: ssl.MemoryBIO,
        outgoing: ssl.MemoryBIO,
        server_side: bool = False,
        server_hostname: str | bytes | None = None,
        session: ssl.SSLSession | None = None,
    ) -> ssl.SSLObject:
        """Return a new TLS connection, reloading the files first if they have changed."""
        self._reload_if_changed()
        given = server_hostname.decode() if isinstance(server_hostname, bytes) else server_hostname or ""
        host = self.server_name or given
        generation = self._current
        sent_name = host.removesuffix(".") or None
        connection = generation.first.wrap_bio(incoming, outgoing, server_side, sent_name, session)
        assert isinstance(connection, Connection), connection
        connection.attach(self, generation, remote_address.get() if server_side else given, host)
        if server_side:
            connection.expect_server_hello(outgoing)
        return connection

    def get_ciphers(self) -> list[Any]:
        """Return the enabled cipher suites."""
        return self._current.first.get_ciphers()

    def _load(self, contents: Sequence[FileContent]) -> _Generation:
        files: dict[str, Any] = dict(zip(self._paths, contents, strict=True))
        return _Generation(replace(self.setup, **files), self._system_cas, self._revocations, self._warn)

    def _reload_if_changed(self) -> None:
        contents = self._files.read()
        if contents is self._contents:
            self._reload_error = ""
            return
        try:
            self._current = self._load(contents)
        except OSError as error:
            if str(error) != self._reload_error:
                self._reload_error = str(error)
                self.observer.reload_failed(self._reload_error)
        else:
            self._contents = contents
            self._reload_error = ""
            self.observer.reloaded()

    def _warn(self, flaw: str) -> None:
        if flaw not in self._warnings and len(self._warnings) < WARNINGS_MAX:
            self._warnings.add(flaw)
            self.observer.tolerated(flaw)


class _Generation:
    """The SSL contexts for one version of the files. A reload needs new ones: OpenSSL cannot remove CAs.

    Attributes:
        first: the context in which handshakes start.
        last: the context for use after the handshake; it has neither the message callback nor the CAs.
        verifier: None if the remote end is not verified.
        sessions: limits the session cache of `first`, which connections keep using after a switch.
    """

    def __init__(
        self,
        setup: Setup,
        system_cas: tuple[der.Certificate, ...],
        revocations: RevocationLists | None,
        warn: Callable[[str], None],
    ) -> None:
        self._setup = setup
        self._pair = None if setup.cert is None else read_key_pair(setup.cert, setup.key or setup.cert, warn)
        self._anchors: dict[tuple[der.Certificate, bool], ssl.SSLContext] = {}
        self.verifier: Verifier | None = None
        self.first = self._create()
        self.last = self.first
        if setup.verifies:
            use = der.CLIENT_AUTH if setup.is_server else der.SERVER_AUTH
            trusted = system_cas if setup.ca is None else read_authorities(setup.ca, warn, use)
            self.verifier = Verifier(setup, trusted, revocations)
            self._start_handshakes_with(trusted)
        self.sessions = SessionLimit(self.first)

    def _start_handshakes_with(self, trusted: tuple[der.Certificate, ...]) -> None:
        """Replace `first` with a context that has the CAs and the message callback."""
        if self._pair is not None and len(self._pair.certificates) == 1:
            # OpenSSL completes our chain from the CAs of the current context. A client sends its certificate
            # after switching to an anchor context, which lacks those CAs. A server has them, but would verify
            # its own certificate in each handshake.
            complete = direct_chain if self._setup.is_server else complete_chain
            chain = complete(self._pair.certificates[0], trusted, now())
            self._pair = replace(self._pair, certificates=chain)
        self.first = self._create()
        openssl.load_authorities(self.first, trusted)
        openssl.set_message_callback(self.first, _on_message)

    def anchored(self, anchor: der.Certificate, *, is_trusted: bool) -> ssl.SSLContext:
        """Return a context that trusts only `anchor`, or explicitly rejects it. Raises `OSError`."""
        assert self.verifier is not None, "only verified chains have an anchor"
        context = self._anchors.get((anchor, is_trusted))
        if context is None:
            context = self._create()
            openssl.load_anchor(context, anchor_pem(anchor, self.verifier.usage, is_trusted=is_trusted))
            if len(self._anchors) >= ANCHORS_MAX:
                del self._anchors[next(iter(self._anchors))]
            self._anchors[anchor, is_trusted] = context
        return context

    def _create(self) -> ssl.SSLContext:
        setup = self._setup
        context = ssl.SSLContext(_protocol(setup))
        context.sslobject_class = Connection
        configure_protocol(context, setup)
        context.check_hostname = False  # our verifier checks the host name
        context.verify_mode = ssl.CERT_REQUIRED if setup.verifies else ssl.CERT_NONE
        context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
        if self._pair is not None:
            try:
                openssl.load_key_pair(context, self._pair)
            except ssl.SSLError as error:
                name = (
                    "the certificate data"
                    if isinstance(setup.cert, bytes)
                    else f"certificate file {setup.cert}"
                )
                advice = _advice_for(self._pair.certificates)
                raise BadTls(f"OpenSSL refuses {name} or its key ({explain(error)}); {advice}") from error
        return context


class Connection(ssl.SSLObject):
    """A TLS connection that verifies the remote end in its handshake. Rejections raise `ssl.SSLError`."""

    def attach(self, owner: ReloadingContext, generation: _Generation, remote: str, host: str) -> None:
        """Initialize the connection. This takes the place of `__init__`, which `SSLObject` forbids."""
        self._owner = owner
        self._generation = generation
        self._remote = remote
        # Unlike the dialed name, `server_hostname` is ASCII and has no trailing dot.
        self._host = (self.server_hostname or "") + ("." if host.endswith(".") else "")
        self._chain: Chain = ()
        self._verified: Verified | None = None  # kept only if there is a revocation list
        self._checked_lists: object = None
        self._chain_refusal = ""
        self._identity_refusal = ""
        self._failure: ssl.SSLError | None = None
        self._hello_buffer: ssl.MemoryBIO | None = None
        self._session_id = b""
        self.is_address_checked = False
        openssl.skip_wrappers(self)

    def expect_server_hello(self, outgoing: ssl.MemoryBIO) -> None:
        """Read the session id from the first data that this server writes to `outgoing`."""
        self._hello_buffer = outgoing

    def do_handshake(self) -> None:
        """Continue the handshake."""
        if self._failure is None:
            try:
                super().do_handshake()
                self._count_session()  # OpenSSL has cached it even if our verifier refuses the client
                self._finish()
                return
            except ssl.SSLWantReadError, ssl.SSLWantWriteError:
                if self._hello_buffer is not None and self._hello_buffer.pending:
                    self._session_id = peek_session_id(self._hello_buffer)
                    self._hello_buffer = None
                raise
            except BadCertificate as error:
                self._fail(ssl.SSLCertVerificationError(1, f"tls: {error}"))
            except ssl.SSLCertVerificationError as error:
                reason = self._identity_refusal or self._chain_refusal or error.verify_message
                self._fail(ssl.SSLCertVerificationError(1, f"tls: {reason}"))
                if self._owner.delays_refusals:
                    raise ssl.SSLWantReadError from None
            except ssl.SSLError as error:
                self._fail(ssl.SSLError(1, f"tls: {explain(error)}"))
                if self._owner.delays_refusals and error.reason == "PEER_DID_NOT_RETURN_A_CERTIFICATE":
                    raise ssl.SSLWantReadError from None
            except Exception as error:  # noqa: BLE001 (callers close the connection only for `ssl.SSLError`)
                self._fail(ssl.SSLError(1, f"tls: cannot verify the certificate: {error!r}"))
        assert self._failure is not None
        raise type(self._failure)(*self._failure.args)

    def _count_session(self) -> None:
        if self._session_id and self.version() == "TLSv1.2" and not self.session_reused:
            self._generation.sessions.add(self._session_id)
        self._session_id = b""

    def _fail(self, error: ssl.SSLError) -> None:
        self._failure = error
        self._owner.observer.failed(self._remote, str(error))

    def receive_chain(self, chain: Chain) -> None:
        """Verify the received chain, and switch to a context in which OpenSSL reaches the same verdict."""
        generation = self._generation
        assert generation.verifier is not None, "only contexts that verify have the callback"
        try:
            verified = generation.verifier.verify(chain)
        except BadCertificate as error:
            self._chain_refusal = str(error)
            return
        try:
            generation.verifier.check_identity(verified, self._host)
        except BadCertificate as error:
            self._identity_refusal = str(error)
        else:
            self._chain = chain
            self._verified = None if generation.verifier.revocations is None else verified
        anchor = choose_anchor(verified.path, generation.verifier.usage)
        try:
            self.context = generation.anchored(anchor, is_trusted=not self._identity_refusal)
        except OSError:
            pass  # possibly out of file descriptors; the chain must then also pass OpenSSL's rules

    def _finish(self) -> None:
        """Raise `BadCertificate` unless the verifier accepts the certificate that the handshake used."""
        generation = self._generation
        verifier = self._generation.verifier
        if verifier is None:
            return
        if self.context is generation.first:
            self.context = generation.last
        if self._chain[:1] != (self.getpeercert(binary_form=True),):
            verified = verifier.verify(openssl.received_chain(self))
            verifier.check_identity(verified, self._host)
            self._verified = None if verifier.revocations is None else verified

    def check_not_revoked(self) -> None:
        """Raise `BadCertificate` if the remote certificate has been revoked since the handshake."""
        verifier = self._generation.verifier
        if self._verified is None or verifier is None or verifier.revocations is None:
            return
        lists = verifier.revocations.poll()
        if lists is not self._checked_lists:
            verifier.check_not_revoked(self._verified)
            self._checked_lists = lists


def _on_message(
    connection: Connection, direction: str, version: int, record: int, kind: int, data: bytes
) -> None:
    if kind == _CERTIFICATE_MESSAGE and record == _HANDSHAKE_RECORD and direction == "read":
        chain = openssl.decode_certificate_message(data, is_tls13=version == ssl.TLSVersion.TLSv1_3)
        if chain:
            connection.receive_chain(chain)


def _advice_for(refused: Sequence[der.Certificate]) -> str:
    """OpenSSL does not say why it cannot read a chain. Return its flaw, or else advice about the key."""
    try:
        for certificate in refused:
            check_syntax(certificate)
    except BadCertificate as error:
        return str(error)
    return "use RSA of 2048 bits or P-256, signed with SHA-256"


def _protocol(setup: Setup) -> int:
    return ssl.PROTOCOL_TLS_SERVER if setup.is_server else ssl.PROTOCOL_TLS_CLIENT
