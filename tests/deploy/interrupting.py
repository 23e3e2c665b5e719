"""Code that makes a restore send itself a signal before a chosen rename."""

# Sends a signal to the whole script before the rename with the number $AT, outside the staging directory.
INTERRUPTER = """
import itertools, os, sys
steps = itertools.count(1)
def interrupt(event, paths):
    target = os.path.abspath(paths[1]) if event == "os.rename" else ""
    if "/project/" in target and "etcdpyutl.tmp" not in target and next(steps) == int(os.environ["AT"]):
        os.killpg(0, int(os.environ["SIGNAL"]))
sys.addaudithook(interrupt)
"""
