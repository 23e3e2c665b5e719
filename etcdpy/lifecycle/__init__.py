"""Builds a member from the parts below, starts it and stops it. `etcdpy.embed` exports the public names.

steps       the order in which a member starts and stops
program     runs a member as a program: signals, the last log lines and the exit status
"""
