"""The logger of a member or a proxy.

logger          levels, and log lines in the format of etcd's zap logger
outputs         `--log-outputs`: standard streams, files and rotation
line_queue      a queue and a writer thread for each output, so that logging never blocks the event loop
"""
