"""The `etcdpyutl` command, which is compatible with `etcdutl` and works on the files of stopped members.

main, commands      the entry point; the command tree with all flags, which is the place to start
script              the console script, which calls `main`
snapshot            `snapshot status` and `snapshot restore`; `live_keys` counts keys for the status
import_export       `import` and `export`, which convert a member from etcd to etcdpy and back
backup/             `backup list`, `verify`, `restore` and `export`
recover/            `recover`, which chooses between salvage and the two restores
salvage/            `salvage`, which builds a new member from a damaged data directory
defrag, hashkv, migrate, link, verify   the commands of the same names
backup_file         opens a snapshot or a database copy, with `unpacking` and `file_kind`
snapshot_keys       reads keys from such a file, for `etcdpyctl kube undelete`
revision_bump       chooses the revision at which a restored member begins
database            reads bbolt files and converts them to LMDB
stopped_member      reads a member's Raft log and snapshots
data_directory      creates a data directory atomically
lock                keeps a member from starting while its files are in use
ownership           gives the files that root creates to the owner of the data
output              results and log lines
"""
