"""HTTP endpoints of the client port: JSON gateway, health, metrics, version and profiles.

http_router, access       dispatch by path; host whitelist and CORS headers
web_pages                 which web pages may use a port
gateway, gateway_routes   gRPC methods as POST requests under /v3/; their paths
gateway_json              conversion between protobuf and JSON (`gateway_range` for large ranges)
gateway_call              the `Call` that a service sees, with its queue of responses
gateway_websocket         streams over WebSocket
health, metrics, version  /health, /livez and /readyz; /metrics; /version
debug, profiles           /debug/vars, /debug/pprof/ and the log level; the profilers
"""
