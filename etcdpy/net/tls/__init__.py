"""TLS for both ports, the proxies and the client. Certificates are verified by Go's rules, not OpenSSL's.

settings, setups     versions and cipher suites; the settings that a member's flags produce
contexts             SSL contexts that reload their files and call the verifier (read this first)
sessions             the limit on the TLS 1.2 sessions that OpenSSL caches
files, member_files  reading of PEM files, with their error messages; the check of a member's files
verifier             the verdict on a remote certificate, from `chains` and `identity`
chains               path building, with `signatures`, `name_constraints`, `policies` and `syntax`
identity             common names, alternative names and revocation lists
presented            the name in a connected client's certificate
certificates         self-signed certificates (`--auto-tls`)
tunnel               a local tunnel that gives grpcio our verification
"""
