"""`etcdpyctl dump` and `apply`, which keep the keys of a prefix in a YAML or JSON file.

`apply` is `rollback` with a file as its target. The package `changes` makes the writes of both.

    dump            reads a prefix at one revision, and prints or saves it
    yaml_output     the YAML form of a dump; `json_output` has the JSON form, and `output` what they share
    apply           compares, and runs the steps; read it first
    request         validates the command line of `apply`
    key_file        chooses the parser for the input of `apply`; `source` reads its text
    formats/        validates each `--format`, mostly from `tokens`
    yaml_input      produces tokens, as do `json_input` and `toml_input`; `yaml_aliases` expands them
    file_plan       the differences between file and cluster, and the writes that contradict the file
    guards          refuses a plan that leaves differences, or breaks `--max-deletes` or `--unchanged-since`
    report          the wording of the preview and the result
    prefixes        checks prefixes and names that are probably mistakes
"""
