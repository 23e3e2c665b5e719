"""Builds a member from the parts below, starts it and stops it. `etcdpy.embed` exports the public names.

steps       the order in which a member starts and stops
preparation the steps before the member is created: checks of the settings, and the choice of its cluster
rejoining   lets a member with a replica's flags join again without its data; `old_data` moves that data
program     runs a member as a program: signals, the last log lines and the exit status
"""
