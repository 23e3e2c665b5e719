"""Previews, confirms and reports a plan of `tools.changes`, for the commands that write one.

steps           preview, confirm and write; read it first. `signals` defers signals during the writes
foreign_keys    refuses a mistyped prefix
report          prints the preview and the result; `diff` shows values
suggestions     builds the commands that the output suggests
"""
