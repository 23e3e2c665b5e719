"""The logger: log lines in the format of etcd's zap logger, their outputs, and rotation."""
