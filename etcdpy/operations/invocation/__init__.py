"""What an operation shares with the command that runs it. `etcdpyctl` loads this, so keep it light.

options         the values of the command's flags, which only `etcdpy.commands` may read
errors          exit codes, and the exception that ends a command
progress        the progress line on a terminal
"""
