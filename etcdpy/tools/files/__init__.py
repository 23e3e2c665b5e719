"""Reads the files that `apply` accepts, and formats those that `dump` writes.

key_file        chooses the parser for a file; read it first. `source` reads its text
formats/        validates each format, mostly from `tokens`
json_input      produces tokens, as do `toml_input` and `foundation.yaml_input`
file_plan       the differences between file and cluster, and the writes that contradict the file
yaml_output     the YAML form of a dump; `json_output` has the JSON form, and `output` what they share
"""
