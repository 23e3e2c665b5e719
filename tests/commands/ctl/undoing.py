"""A scene that runs the commands that `etcdpyctl` has printed."""

import shlex

import pytest

from tests.commands.ctl.file_scene import FileScene


class UndoScene(FileScene):
    def revert(self, revisions, *flags, code=0):
        return self.run(*self.command(f"--revert={revisions}", *flags), code=code)

    def paste(self, output, *flags, code=0):
        """Run the last line of an output like a shell, confirm it, and return its report."""
        words = shlex.split(output.splitlines()[-1])
        program = words.index("etcdpyctl")
        with pytest.MonkeyPatch.context() as patch:
            for word in words[:program]:
                patch.setenv(*word.split("=", 1))
            return self.decode(self.run(*words[program + 1 :], "--yes", "-wjson", *flags, code=code))

    def deploy(self, pairs=(), **more):
        """Make the prefix match these keys, and return the output."""
        self.save(pairs, **more)
        return self.apply("--prune", "--allow-any-prefix", "--yes")
