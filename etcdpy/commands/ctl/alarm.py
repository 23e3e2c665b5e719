"""The commands `alarm list` and `alarm disarm`."""

from collections.abc import Sequence
from typing import Final

from etcdpy.client import rpcs
from etcdpy.commands.ctl import responses
from etcdpy.commands.ctl.client import open_client
from etcdpy.operations.invocation.errors import check_argument_count
from etcdpy.proto import rpc_pb2 as pb
lazy from etcdpy.operations.invocation.options import Options

GET_ALARMS: Final = pb.AlarmRequest(action=pb.AlarmRequest.GET)


def list_alarms(arguments: Sequence[str], options: Options) -> None:
    """Print the active alarms."""
    check_argument_count(arguments, 0, "alarm list command accepts no arguments")
    client = open_client(options)
    client.printer.show(responses.alarms(client.call(rpcs.ALARM, GET_ALARMS)))


def disarm_alarms(arguments: Sequence[str], options: Options) -> None:
    """Deactivate all alarms."""
    check_argument_count(arguments, 0, "alarm disarm command accepts no arguments")
    client = open_client(options)
    disarmed = pb.AlarmResponse()
    for alarm in client.call(rpcs.ALARM, GET_ALARMS).alarms:
        request = pb.AlarmRequest(
            action=pb.AlarmRequest.DEACTIVATE, memberID=alarm.memberID, alarm=alarm.alarm
        )
        disarmed.alarms.extend(client.call(rpcs.ALARM, request).alarms)
    client.printer.show(responses.alarms(disarmed))
