"""The steps with which `deploy/compose/update.sh` converts a plain cluster of 0.9.0. Each can be repeated.

next-step       prints `store-peer-url` if this running member has no peer TLS, and otherwise `none`
store-peer-url  stores its `https` URL, at which it listens after the next start
"""

import argparse
import asyncio
import os
import sys
from collections.abc import Sequence
from typing import Final

from etcdpy.commands import cli
from etcdpy.commands.container import entry_point
from etcdpy.commands.container.compose import MEMBERS, ComposeMember, take_shell_password
from etcdpy.commands.container.legacy import PEER_PORT, fetch_members
from etcdpy.config.image_variables import PASSWORD
from etcdpy.config.unmet import ROOT_PASSWORD
from etcdpy.config.value_types import ConfigError
lazy from etcdpy.client.errors import EtcdError
lazy from etcdpy.config.settings import Config
lazy from etcdpy.operations.join.cluster_api import ClusterApi, Listing, describe_failures, is_denial
lazy from etcdpy.state.cluster.urls import Url

STORE_PEER_URL: Final = "store-peer-url"


def main(argv: Sequence[str] | None = None) -> int:
    """Run a step, and return its exit code."""
    parser = argparse.ArgumentParser(description="Convert a Compose cluster of 0.9.0.")
    parser.add_argument("step", choices=("next-step", STORE_PEER_URL))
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
        entry_point.set_defaults([], os.environ, member.defaults())
        config, password = cli.load_settings([], [])
        if not password and (requests := config.requests(ROOT_PASSWORD)):
            raise ConfigError(requests[0].cause)
        asyncio.run(store_peer_url(config, password, member.members))
    except ConfigError as error:
        sys.stderr.write(f"Error: the conversion has stopped, and the cluster serves as before: {error}\n")
        return 1
    return 0


async def store_peer_url(config: Config, password: str, members: Sequence[str]) -> None:
    """Store this member's `https` peer URL. Raises ConfigError."""
    api = ClusterApi(config, password)
    try:
        # The member reads its peer URL from its own log. So send the update to this member: when it responds,
        # its log has the entry.
        own = await _ask(api, config.advertise_client_urls)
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


async def _ask(api: ClusterApi, urls: Sequence[Url]) -> Listing:
    """Return the member list from one of the URLs."""
    listings = await api.list_members(urls)
    if any(is_denial(listing.error) for listing in listings):
        raise ConfigError(
            f"the cluster refuses the login. Put the current password of root into {PASSWORD} in .env"
        )
    for listing in listings:
        if listing.view is not None:
            return listing
    raise ConfigError(f"no member answers: {describe_failures(listings)}")


if __name__ == "__main__":
    raise SystemExit(main())
