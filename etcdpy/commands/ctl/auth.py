"""The commands `auth`, `user` and `role`. As in etcdctl, user and role RPCs have no timeout."""

import os
from collections.abc import Sequence
from typing import Any, Final
lazy from concurrent.futures import ThreadPoolExecutor

from etcdpy.client import rpcs
from etcdpy.client.errors import EtcdError
from etcdpy.client.keys import UNBOUNDED, prefix_end
from etcdpy.commands.ctl import responses
from etcdpy.commands.ctl.client import CommandClient, go_error_text, open_client, read_password
from etcdpy.commands.ctl.log_lines import log_line
from etcdpy.commands.ctl.printer import write
from etcdpy.commands.ctl.standard_input import read_line, read_rest_of_file
from etcdpy.foundation.text_input import find_password, text_bytes
from etcdpy.operations.invocation.errors import (
    EXIT_BAD_ARGUMENTS,
    CommandError,
    check_argument_count,
    value_errors,
)
from etcdpy.proto import auth_pb2 as auth
from etcdpy.proto import rpc_pb2 as pb
lazy from etcdpy.client.rpcs import UnaryRpc
lazy from etcdpy.operations.invocation.options import Options

NO_ROOT_ROLE: Final = "etcdserver: root user does not have root role"
ROLE_EXISTS: Final = "etcdserver: role name already exists"
ROOT: Final = "root"
CONCURRENT_REQUESTS_MAX: Final = 64


def _call(client: CommandClient, rpc: UnaryRpc[Any, Any], request: Any) -> Any:
    return client.call(rpc, request, no_timeout=True)


def _confirm(client: CommandClient, rpc: UnaryRpc[Any, Any], request: Any, text: str) -> None:
    """Send a request whose response has no payload. The simple format prints `text`."""
    client.printer.show(responses.confirmation(_call(client, rpc, request), text))


def _call_tolerating(client: CommandClient, rpc: UnaryRpc[Any, Any], request: Any, tolerated: str) -> bool:
    """Send a request. Return False if its error message is `tolerated`; other errors raise CommandError."""
    try:
        client.try_call(rpc, request)
    except EtcdError as error:
        if error.text != tolerated:
            raise CommandError(go_error_text(error)) from error
        return False
    return True


def auth_enable(arguments: Sequence[str], options: Options) -> None:
    """Enable authentication, first granting the `root` role to the `root` user if necessary."""
    check_argument_count(arguments, 0, "auth enable command does not accept any arguments")
    client = open_client(options)
    if not _call_tolerating(client, rpcs.AUTH_ENABLE, pb.AuthEnableRequest(), NO_ROOT_ROLE):
        _call_tolerating(client, rpcs.ROLE_ADD, pb.AuthRoleAddRequest(name=ROOT), ROLE_EXISTS)
        client.call(rpcs.USER_GRANT_ROLE, pb.AuthUserGrantRoleRequest(user=ROOT, role=ROOT))
        client.call(rpcs.AUTH_ENABLE, pb.AuthEnableRequest())
    write("Authentication Enabled\n")


def auth_disable(arguments: Sequence[str], options: Options) -> None:
    check_argument_count(arguments, 0, "auth disable command does not accept any arguments")
    open_client(options).call(rpcs.AUTH_DISABLE, pb.AuthDisableRequest())
    write("Authentication Disabled\n")


def auth_status(arguments: Sequence[str], options: Options) -> None:
    """Print whether authentication is enabled."""
    check_argument_count(arguments, 0, "auth status command does not accept any arguments")
    client = open_client(options)
    client.printer.show(responses.auth_status(client.call(rpcs.AUTH_STATUS, pb.AuthStatusRequest())))


def user_add(arguments: Sequence[str], options: Options) -> None:
    """Add a user. The password comes from a flag, from `user:password`, from a prompt or from stdin."""
    check_argument_count(arguments, 1, "user add command requires user name as its argument")
    name = arguments[0]
    password = ""
    client = None
    has_no_password = options.is_set("no-password")
    if has_no_password and options.text("new-user-password"):
        log_line("warn", "--new-user-password has no effect together with --no-password")
    if not has_no_password:
        password = options.text("new-user-password")
        if not password:
            user, colon, rest = name.partition(":")
            if colon and not user:
                raise CommandError("empty user name is not allowed", EXIT_BAD_ARGUMENTS)
            name = user
            password = rest
            if not colon:
                password, client = _open_with_new_password(name, options)
    client = client or open_client(options)
    request = pb.AuthUserAddRequest(
        name=name, password=password, options=auth.UserAddOptions(no_password=has_no_password)
    )
    _confirm(client, rpcs.USER_ADD, request, f"User {name} created")


def _open_with_new_password(name: str, options: Options) -> tuple[str, CommandClient]:
    """Read a new password, and then open the client, whose login may need the next line of input."""
    if options.is_set("interactive"):
        return _ask_new_password(name), open_client(options)
    # etcdctl stores only the first word. Here the rules are those of every password file.
    with value_errors("{}", code=EXIT_BAD_ARGUMENTS):
        password = find_password(read_line(), "the first line of standard input")
    client = open_client(options)
    with value_errors("{}", code=EXIT_BAD_ARGUMENTS):
        return find_password(f"{password}\n{read_rest_of_file()}", "standard input"), client


def _ask_new_password(name: str) -> str:
    password = read_password(f"Password of {name}: ")
    if not password:
        raise CommandError("empty password", EXIT_BAD_ARGUMENTS)
    if read_password(f"Type password of {name} again for confirmation: ") != password:
        raise CommandError("given passwords are different", EXIT_BAD_ARGUMENTS)
    return password


def user_delete(arguments: Sequence[str], options: Options) -> None:
    check_argument_count(arguments, 1, "user delete command requires user name as its argument")
    client = open_client(options)
    request = pb.AuthUserDeleteRequest(name=arguments[0])
    _confirm(client, rpcs.USER_DELETE, request, f"User {arguments[0]} deleted")


def user_get(arguments: Sequence[str], options: Options) -> None:
    """Print the roles of a user. With `--detail`, also print the permissions of each role."""
    check_argument_count(arguments, 1, "user get command requires user name as its argument")
    name = arguments[0]
    client = open_client(options)
    response = _call(client, rpcs.USER_GET, pb.AuthUserGetRequest(name=name))
    if not options.is_set("detail"):
        client.printer.show(responses.user(response, name))
        return
    write(f"User: {name}\n")
    _print_roles(client, response.roles)


def _print_roles(client: CommandClient, roles: Sequence[str]) -> None:
    """Print the permissions of each role in order. The requests run concurrently."""
    with ThreadPoolExecutor(CONCURRENT_REQUESTS_MAX) as pool:
        found = pool.map(lambda role: _call(client, rpcs.ROLE_GET, pb.AuthRoleGetRequest(role=role)), roles)
        try:
            for role in roles:
                write("\n")
                client.printer.show(responses.role(next(found), role))
        finally:
            pool.shutdown(cancel_futures=True)


def user_list(arguments: Sequence[str], options: Options) -> None:
    check_argument_count(arguments, 0, "user list command requires no arguments")
    client = open_client(options)
    client.printer.show(responses.users(_call(client, rpcs.USER_LIST, pb.AuthUserListRequest())))


def user_passwd(arguments: Sequence[str], options: Options) -> None:
    """Change the password of a user."""
    check_argument_count(arguments, 1, "user passwd command requires user name as its argument")
    password, client = _open_with_new_password(arguments[0], options)
    request = pb.AuthUserChangePasswordRequest(name=arguments[0], password=password)
    _confirm(client, rpcs.USER_CHANGE_PASSWORD, request, "Password updated")


def user_grant_role(arguments: Sequence[str], options: Options) -> None:
    check_argument_count(arguments, 2, "user grant command requires user name and role name as its argument")
    user, role = arguments
    client = open_client(options)
    request = pb.AuthUserGrantRoleRequest(user=user, role=role)
    _confirm(client, rpcs.USER_GRANT_ROLE, request, f"Role {role} is granted to user {user}")


def user_revoke_role(arguments: Sequence[str], options: Options) -> None:
    check_argument_count(arguments, 2, "user revoke-role requires user name and role name as its argument")
    user, role = arguments
    client = open_client(options)
    request = pb.AuthUserRevokeRoleRequest(name=user, role=role)
    _confirm(client, rpcs.USER_REVOKE_ROLE, request, f"Role {role} is revoked from user {user}")


def role_add(arguments: Sequence[str], options: Options) -> None:
    check_argument_count(arguments, 1, "role add command requires role name as its argument")
    client = open_client(options)
    request = pb.AuthRoleAddRequest(name=arguments[0])
    _confirm(client, rpcs.ROLE_ADD, request, f"Role {arguments[0]} created")


def role_delete(arguments: Sequence[str], options: Options) -> None:
    check_argument_count(arguments, 1, "role delete command requires role name as its argument")
    client = open_client(options)
    request = pb.AuthRoleDeleteRequest(role=arguments[0])
    _confirm(client, rpcs.ROLE_DELETE, request, f"Role {arguments[0]} deleted")


def role_get(arguments: Sequence[str], options: Options) -> None:
    """Print the permissions of a role."""
    check_argument_count(arguments, 1, "role get command requires role name as its argument")
    client = open_client(options)
    response = _call(client, rpcs.ROLE_GET, pb.AuthRoleGetRequest(role=arguments[0]))
    client.printer.show(responses.role(response, arguments[0]))


def role_list(arguments: Sequence[str], options: Options) -> None:
    check_argument_count(arguments, 0, "role list command requires no arguments")
    client = open_client(options)
    client.printer.show(responses.roles(_call(client, rpcs.ROLE_LIST, pb.AuthRoleListRequest())))


def role_grant_permission(arguments: Sequence[str], options: Options) -> None:
    """Grant a role the permission to read or write a key or a range of keys."""
    if len(arguments) < 3:
        text = "role grant command requires role name, permission type, and key [endkey] as its argument"
        raise CommandError(text, EXIT_BAD_ARGUMENTS)
    role, kind = arguments[:2]
    if kind.upper() not in auth.Permission.Type.keys():  # noqa: SIM118 - protobuf's wrapper is no mapping
        raise CommandError(f"invalid permission type: {kind}", EXIT_BAD_ARGUMENTS)
    key, end = _key_range(arguments[2:], options)
    client = open_client(options)
    permission = auth.Permission(permType=kind.upper(), key=key, range_end=end)
    request = pb.AuthRoleGrantPermissionRequest(name=role, perm=permission)
    _confirm(client, rpcs.ROLE_GRANT_PERMISSION, request, f"Role {role} updated")


def role_revoke_permission(arguments: Sequence[str], options: Options) -> None:
    """Revoke a role's permission for a key or a range of keys."""
    if len(arguments) < 2:
        text = "role revoke-permission command requires role name and key [endkey] as its argument"
        raise CommandError(text, EXIT_BAD_ARGUMENTS)
    role = arguments[0]
    key, end = _key_range(arguments[1:], options)
    client = open_client(options)
    request = pb.AuthRoleRevokePermissionRequest(role=role, key=key, range_end=end)
    first = arguments[1]
    if not end:
        revoked = f"key {first}"
    elif end == UNBOUNDED:
        revoked = f"range [{first}, <open ended>"
    else:
        revoked = f"range [{first}, {os.fsdecode(end)})"
    text = f"Permission of {revoked} is revoked from role {role}"
    _confirm(client, rpcs.ROLE_REVOKE_PERMISSION, request, text)


def _key_range(words: Sequence[str], options: Options) -> tuple[bytes, bytes]:
    """Return the first key and the end of the range that the arguments and flags select.

    Raises CommandError.
    """
    prefix = options.is_set("prefix")
    from_key = options.is_set("from-key")
    key = text_bytes(words[0])
    if key and len(words) > 1:
        for name, is_set in (("prefix", prefix), ("from-key", from_key)):
            if is_set:
                raise CommandError(f"unexpected endkey argument with --{name} flag", EXIT_BAD_ARGUMENTS)
        return key, text_bytes(words[1])
    if prefix and from_key:
        raise CommandError("--from-key and --prefix flags are mutually exclusive", EXIT_BAD_ARGUMENTS)
    if not key:
        return b"\0", UNBOUNDED if prefix or from_key else b""
    if prefix:
        return key, prefix_end(key)
    return key, UNBOUNDED if from_key else b""
