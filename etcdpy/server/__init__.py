"""The cluster member: the loop that proposes and applies log entries, and its supporting components."""
