"""Decodes the requests in committed log entries, validates them, and applies them to the store."""
