"""A script that runs `etcdpyutl` and sends itself a signal at a chosen step."""

# Sends a signal at every n-th step, each in a process of its own. A step is a use of a file or a report of
# progress. The sort gets so little memory that it needs temporary files. The last arguments are the command.
SCRIPT = """
import functools, json, os, signal, sys
import etcdpy.api.peer.initial_cluster, etcdpy.commands.utl.backup, gzip
from etcdpy.operations.invocation.progress import Progress
from etcdpy.operations.offline import database
from etcdpy.commands.utl.main import main

signal.signal(signal.SIGINT, signal.default_int_handler)
signal.signal(signal.SIGHUP, signal.SIG_DFL)
database.import_records = functools.partial(database.import_records, run_rows=100, runs_max=2)
numbers = json.loads(sys.argv[1])

def stop_at(step, number):
    left = step
    def count(*_):
        nonlocal left
        left -= 1
        if left == 0:
            os.kill(os.getpid(), number)
    def audit(event, arguments):
        if event in ("open", "os.mkdir", "os.link", "os.rename", "os.remove", "os.rmdir", "os.truncate"):
            if "runs/" in str(arguments[0]) or event == "os.truncate":
                count()
    Progress.advance = count
    sys.addaudithook(audit)

codes = []
while not codes or codes[-1][1]:
    run = len(codes) + 1
    number = numbers[run % len(numbers)]
    child = os.fork()
    if not child:
        stop_at(run * int(sys.argv[2]), number)
        os._exit(main([word.replace("RUN", str(run)) for word in sys.argv[3:]]))
    codes.append((number, os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])))
sys.stdout.write(json.dumps(codes))
"""
