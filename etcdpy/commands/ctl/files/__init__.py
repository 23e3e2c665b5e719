"""`etcdpyctl dump` and `apply`, which keep the keys of a prefix in a file. They are built on `tools.files`.

dump            reads a prefix at one revision, and prints or saves it
apply           compares, and runs the steps of `changes`; read it first
request         validates the command line of `apply`
guards          refuses a plan that leaves differences, or breaks `--max-deletes` or `--unchanged-since`
report          the wording of the preview and the result
prefixes        checks prefixes and names that are probably mistakes
"""
