"""HTTP endpoints of etcd's v2 API (`--enable-v2`): keys, members and statistics."""
