"""The `etcdpyutl` command, which is compatible with `etcdutl` and works on the files of stopped members.

main, commands      the entry point; the command tree with all flags, which is the place to start
script              the console script, which calls `main`
snapshot            `snapshot status` and `snapshot restore`
file_commands       `defrag`, `hashkv`, `migrate`, `import` and `export`
backup/             `backup list`, `verify`, `restore` and `export`
recover_command     `recover`
recover_cluster     `recover-cluster`, for the scripts in `deploy`
salvage_command     `salvage`
link, verify        the commands of the same names
flag_values         reads the flags that several commands share
output              prints results

The work itself is in `etcdpy.operations`: `offline`, `recover` and `salvage`.
"""
