"""`python killed_at.py STEP FLAGS...` runs a member that kills itself before one of the steps of a repair."""

import re
import signal
import sys

# The steps in their order, each with a pattern of the audit event that begins it.
STEPS = {
    "request": r"os\.remove.*db\.damaged",
    "store": r"os\.rename.*\.snap\.db'",
    "record": r"open.*/repairs",
    "keep": r"os\.link.*db\.damaged",
    "install": r"os\.rename.*\.snap\.db', .*/db'",
    "reopen": r"open.*/db'",
}


def main() -> int:
    from etcdpy.commands import cli

    names = list(STEPS)
    waiting = names[: names.index(sys.argv.pop(1)) + 1]

    def follow(event: str, arguments: tuple[object, ...]) -> None:
        if event.startswith(("os.", "open")) and re.match(STEPS[waiting[0]], f"{event}{arguments}"):
            del waiting[0]
            if not waiting:
                signal.raise_signal(signal.SIGKILL)

    sys.addaudithook(follow)
    return cli.main(sys.argv[1:])


if __name__ == "__main__":
    sys.exit(main())
