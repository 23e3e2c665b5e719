"""The steps with which `deploy/compose/update.sh` converts a cluster of 0.9.0. Each can be repeated.

settings        reads the `.env` of a secure cluster, and prints one that needs no `secure.yml`
next-step       prints `store-peer-url` if this running member has no peer TLS, and otherwise `none`
store-peer-url  stores its `https` URL, at which it listens after the next start
"""

import argparse
import asyncio
import io
import os
import re
import sys
from collections.abc import Sequence
from dataclasses import replace
from typing import Final

lazy from dotenv.parser import parse_stream

from etcdpy.commands import cli, container
from etcdpy.commands.container_compose import JOIN_PASSWORDS, MEMBERS, TLS, ComposeMember, take_shell_password
from etcdpy.commands.container_legacy import PEER_PORT, SECURE_PREFIX, VOLUME_PREFIX, fetch_members
from etcdpy.config.image_variables import PASSWORD, PASSWORD_FILE
from etcdpy.config.unmet import ROOT_PASSWORD
from etcdpy.config.value_types import ConfigError
from etcdpy.foundation.text_input import decode_text
lazy from etcdpy.client.errors import EtcdError
lazy from etcdpy.config.settings import Config
lazy from etcdpy.operations.join.cluster_api import ClusterApi, Listing, describe_failures, is_denial
lazy from etcdpy.state.cluster.urls import Url

FILES: Final = "COMPOSE_FILE"
SECURE_FILE: Final = "deploy/compose/secure.yml"
DEFAULT_FILES: Final = ["docker-compose.yml", "docker-compose.override.yml"]
STORE_PEER_URL: Final = "store-peer-url"


def main(argv: Sequence[str] | None = None) -> int:
    """Run a step, and return its exit code."""
    parser = argparse.ArgumentParser(description="Convert a Compose cluster of 0.9.0.")
    parser.add_argument("step", choices=("settings", "next-step", STORE_PEER_URL))
    step = parser.parse_args(argv).step
    if step == "next-step":
        is_plain = fetch_members("127.0.0.1", is_secure=False)
        sys.stdout.write(f"{STORE_PEER_URL if is_plain else 'none'}\n")
        return 0
    cli.silence_grpc()
    take_shell_password(os.environ)
    try:
        member = ComposeMember(os.environ)
        member.drop_join_password(os.environ)
        container.set_defaults([], os.environ, member.defaults())
        config, password = cli.load_settings([], [])
        if not password and (requests := config.requests(ROOT_PASSWORD)):
            raise ConfigError(requests[0].cause)
        if step == STORE_PEER_URL:
            asyncio.run(store_peer_url(config, password, member.members))
        else:
            asyncio.run(check_password(config, password))
            sys.stdout.write(convert_settings(decode_text(sys.stdin.buffer.read()), password))
    except (ConfigError, UnicodeDecodeError) as error:
        sys.stderr.write(f"Error: the conversion has stopped, and the cluster serves as before: {error}\n")
        return 1
    return 0


def convert_settings(text: str, password: str) -> str:
    """Return a `.env` that has the settings of `secure.yml` instead of its name. Raises ConfigError."""
    bindings = list(parse_stream(io.StringIO(text)))
    listed = {binding.key: binding.value or "" for binding in bindings}.get(FILES, "").split(":")
    files = [file for file in listed if not file.endswith(SECURE_FILE)]
    if files == listed:
        raise ConfigError(f"{FILES} in .env does not name {SECURE_FILE}")
    added = {TLS: "true", PASSWORD: password, VOLUME_PREFIX: SECURE_PREFIX}
    if files not in (DEFAULT_FILES, DEFAULT_FILES[:1]):
        added[FILES] = ":".join(files)
    replaced = {*added, FILES, PASSWORD_FILE}
    if not any(binding.key == "ETCD_JOIN_USER" for binding in bindings):
        replaced.update(JOIN_PASSWORDS)
    kept = "".join(binding.original.string for binding in bindings if binding.key not in replaced)
    lines = [kept.strip(), *(f"{name}={_quoted(value)}" for name, value in added.items())]
    return "".join(f"{line}\n" for line in lines if line)


def _quoted(value: str) -> str:
    """Return a value as Compose reads it from `.env`."""
    if re.fullmatch(r"[\w./:-]+", value, re.ASCII):
        return value
    return '"' + re.sub(r'[\\"$]', r"\\\g<0>", value) + '"'


async def check_password(config: Config, password: str) -> None:
    """Raise ConfigError unless root has this password. In `.env`, an outdated one would become root's."""
    # With a password of its own, --join does not fall back to a certificate.
    api = ClusterApi(replace(config, join_user="root", join_password=password, join_password_file=""))
    try:
        await _ask(api, api.join_urls, "secure/root.password")
    finally:
        await api.close()


async def store_peer_url(config: Config, password: str, members: Sequence[str]) -> None:
    """Store this member's `https` peer URL. Raises ConfigError."""
    api = ClusterApi(config, password)
    try:
        # The member reads the URL from its own log, and has the entry there when it responds.
        own = await _ask(api, config.advertise_client_urls, f"{PASSWORD} in .env")
        assert own.view is not None
        names = [record.name or f"{record.id:x}" for record in own.view.members]
        if others := [name for name in names if name not in members]:
            raise ConfigError(
                f"without a certificate, {', '.join(others)} would be cut off. Add each to {MEMBERS}, as the "
                "manual does for a new member, or remove it from the cluster"
            )
        client = api.client_for(own.view.cluster_id, [own])
        await client.member_update(own.member_id, [f"https://{config.name}:{PEER_PORT}"])
    except EtcdError as error:
        raise ConfigError(f"{error}. Check {PASSWORD} in .env, and run the script again") from error
    finally:
        await api.close()


async def _ask(api: ClusterApi, urls: Sequence[Url], place: str) -> Listing:
    """Return the member list from one of the URLs. `place` is where the user keeps the password."""
    listings = await api.list_members(urls)
    if any(is_denial(listing.error) for listing in listings):
        raise ConfigError(f"the cluster refuses the login. Put the current password of root into {place}")
    for listing in listings:
        if listing.view is not None:
            return listing
    raise ConfigError(f"no member answers: {describe_failures(listings)}")


if __name__ == "__main__":
    raise SystemExit(main())
