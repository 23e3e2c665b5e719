"""TLS for both ports, the proxies and the client: certificate files, verification and SSL contexts."""
