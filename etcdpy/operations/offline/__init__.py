"""Reads and writes the files of stopped members, for `recover`, `salvage` and the rest of `etcdpyutl`.

conversion          converts a member from etcd to etcdpy and back
storage_version     changes the storage version of a database
defrag, hashkv      rewrite a database; compute its hash
live_keys           counts the keys of a snapshot
snapshot_keys       reads its keys, for `etcdpyctl --from-snapshot`
backup_file         opens a snapshot or a database copy, with `unpacking`, `file_kind` and `unflushed`
archives            opens an archive; `replay_outcome` describes what its replay has given
database            reads bbolt files and converts them to LMDB; `content_digest` identifies the result
stopped_member      reads a member's Raft log and snapshots
damage_check        searches them and the database for damage
new_member          decides what a new member inherits; `new_cluster` writes its files
revision_bump       chooses the revision at which a restored member begins
data_directory      creates a data directory atomically
lock                keeps a member from starting while its files are in use
ownership           gives the files that root creates to the owner of the data
file_errors         the errors that a command reports without a traceback
log_lines           log lines in etcdutl's format
"""
