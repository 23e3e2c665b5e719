"""HTTP endpoints of the client port: JSON gateway, health, metrics, version and profiles."""
