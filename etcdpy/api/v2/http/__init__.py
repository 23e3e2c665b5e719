"""HTTP endpoints of etcd's v2 API (`--enable-v2`).

keys           routes all requests, and serves `/v2/keys`
key_access     checks the login of a request for keys
key_requests   parses the path, query and form of a request for keys
members        `/v2/members` and `/v2/machines`
statistics     `/v2/stats`
observer       the hooks for the audit log
"""
