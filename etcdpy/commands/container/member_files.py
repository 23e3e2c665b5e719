"""The files that Compose's service `certificates` writes for a member, and where the member sees them."""

from typing import Final

MEMBER_USER: Final = 2379
# The common name in all peer certificates. With one name, a new member needs no change to the others.
PEER_NAME: Final = "etcdpy member"

CA_FILE: Final = "ca.pem"
SERVER_FILE: Final = "server.pem"
PEER_FILE: Final = "peer.pem"

MOUNT: Final = "/etc/etcd"
CA: Final = f"{MOUNT}/{CA_FILE}"
SERVER_PAIR: Final = f"{MOUNT}/{SERVER_FILE}"
PEER_PAIR: Final = f"{MOUNT}/{PEER_FILE}"
