"""The `etcdpyutl` command, which is compatible with `etcdutl` and works on the files of stopped members.

main, commands      the entry point; the command tree with all flags, which is the place to start
script              the console script, which calls `main`
snapshot            `snapshot status` and `snapshot restore`; `live_keys` counts keys for the status
import_export       `import` and `export`, which convert a member from etcd to etcdpy and back
backup/             `backup list`, `verify`, `restore` and `export`
recover_command     `recover`; `recover_cluster` finds its sources for the scripts in `deploy`
salvage_command     `salvage`
defrag, hashkv, migrate, link, verify   the commands of the same names
snapshot_keys       reads keys from a snapshot, for `etcdpyctl --from-snapshot`
output              prints results

The work itself is in `etcdpy.operations`: `offline`, `recover` and `salvage`.
"""
