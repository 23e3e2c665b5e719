"""`python -m etcdpy.commands.container`, the `ENTRYPOINT` of the image."""

from etcdpy.commands.container.entry_point import main

if __name__ == "__main__":
    raise SystemExit(main())
