"""Runs the `etcdpy` command for `python -m etcdpy`."""

from etcdpy.commands.cli import main

raise SystemExit(main())
