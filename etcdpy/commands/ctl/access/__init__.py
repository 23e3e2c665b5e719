"""`etcdpyctl auth dump` and `auth apply`, built on `tools.access`.

command     runs both commands
report      prints the preview and the result
"""
