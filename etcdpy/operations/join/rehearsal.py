"""Checks that a running member could join a cluster without its data, before it gives that data up."""

from etcdpy.client.errors import EtcdError
from etcdpy.operations.join.cluster_api import ClusterApi, describe_denial, is_denial
from etcdpy.operations.join.decision import QUOTA_MARGIN_PERCENT, Applicant, check_quota
from etcdpy.proto.sizes import human_bytes
from etcdpy.server.apply.quota import QUOTA_BYTES_DEFAULT
from etcdpy.server.startup.bootstrap import layout
from etcdpy.storage.backend.volume import volume_of
from etcdpy.storage.wal import SEGMENT_BYTES
lazy from etcdpy.config.settings import Config
lazy from etcdpy.server.member.member import Member


async def find_obstacle(member: Member, cluster_id: int, root_password: str) -> str:
    """Return what would keep the member from joining, or an empty text. Raises ConfigError."""
    config = member.config
    api = ClusterApi(config, root_password)
    try:
        listed = await api.list_members(url for url in api.join_urls if url not in config.client_urls)
        listings = [listing for listing in listed if listing.member_id != member.member_id]
        # Like a change of members, this call needs the role root.
        await api.client_for(cluster_id, listings).user_list()
        members = [listing for listing in listings if listing.view and listing.view.cluster_id == cluster_id]
        space = await api.read_space(members)
    except EtcdError as error:
        if is_denial(error):
            return describe_denial(error)
        return f"no other member of cluster {cluster_id:x} works at the URLs of --join: {error}"
    finally:
        await api.close()
    applicant = Applicant(config.name, (), quota_bytes=config.quota_backend_bytes or QUOTA_BYTES_DEFAULT)
    if refusal := check_quota(applicant, space):
        return refusal.reason
    size_bytes = max([member.state.backend.size_bytes, *(usage.size_bytes for usage in space)])
    return _check_room(config, size_bytes * (100 + QUOTA_MARGIN_PERCENT) // 100)


def _check_room(config: Config, database_bytes: int) -> str:
    """The old data stays while the member joins. A new log has one segment, and reserves the next."""
    where = layout(config)
    log_bytes = 2 * SEGMENT_BYTES
    for directory, size_bytes in ((where.snap_dir, database_bytes + log_bytes), (where.wal_dir, log_bytes)):
        if (volume := volume_of(directory)) is not None and volume.available_bytes < size_bytes:
            return (
                f"a second copy of its data needs {human_bytes(size_bytes)} in {directory}, "
                f"but only {human_bytes(volume.available_bytes)} are free"
            )
    return ""
