"""The client port: listeners, TLS, protocol detection, connections and their limits."""
