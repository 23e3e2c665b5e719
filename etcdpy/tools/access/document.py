"""Formats accounts as YAML or JSON. Equal accounts give equal text."""

import json
from collections.abc import Iterator
from typing import Final

from etcdpy.tools.access.accounts import RIGHTS_NAMES, Accounts, Keys
from etcdpy.tools.files.output import as_base64, as_text
from etcdpy.tools.files.yaml_output import END_MARK, begin_line, yaml_line, yaml_name

BEGIN_MARK: Final = "# etcdpyctl auth dump"


def yaml_lines(accounts: Accounts) -> Iterator[str]:
    """Yield the lines of the YAML form."""
    yield begin_line(BEGIN_MARK)
    yield "roles:\n" if accounts.roles else "roles: {}\n"
    for role, granted in sorted(accounts.roles.items()):
        yield f"  {yaml_name(role)}:{'' if granted else ' []'}\n"
        for keys, rights in sorted(granted.items()):
            yield f"    - allow: {RIGHTS_NAMES[rights]}\n"
            yield from (f"      {name}: {yaml_line(key)}\n" for name, key in keys.fields.items())
    yield "users:\n" if accounts.users else "users: {}\n"
    for user, roles in sorted(accounts.users.items()):
        yield f"  {yaml_name(user)}:\n    roles:{'' if roles else ' []'}\n"
        yield from (f"      - {yaml_line(role.encode())}\n" for role in sorted(roles))
    yield f"{END_MARK}\n"


def json_document(accounts: Accounts) -> str:
    """Return the JSON form."""
    roles = {
        role: [json_permission(keys, rights) for keys, rights in sorted(granted.items())]
        for role, granted in sorted(accounts.roles.items())
    }
    users = {user: {"roles": sorted(held)} for user, held in sorted(accounts.users.items())}
    return json.dumps({"roles": roles, "users": users}, indent=2) + "\n"


def json_permission(keys: Keys, rights: int) -> dict[str, object]:
    """Return the fields of a permission."""
    fields: dict[str, object] = {"allow": RIGHTS_NAMES[rights]}
    for name, key in keys.fields.items():
        text = as_text(key)
        fields[name] = {"base64": as_base64(key)} if text is None else text
    return fields
