"""Authentication and authorization errors. `rpc.grpc.errors` has the messages that clients receive."""


class AuthError(Exception):
    """Base class of the errors in this package."""


class RootUserNotExist(AuthError):
    """Auth cannot be enabled because the root user does not exist."""


class RootRoleNotExist(AuthError):
    """Auth cannot be enabled because the root user does not have the root role."""


class UserAlreadyExist(AuthError):
    """A user with this name already exists."""


class UserEmpty(AuthError):
    """The request has no user, or an empty user name."""


class UserNotFound(AuthError):
    """The user does not exist."""


class RoleAlreadyExist(AuthError):
    """A role with this name already exists."""


class RoleNotFound(AuthError):
    """The role does not exist."""


class RoleEmpty(AuthError):
    """The role name is empty."""


class NameTooLong(AuthError):
    """The user or role name is too long to be stored in a snapshot."""


class AuthFailed(AuthError):
    """Unknown user or wrong password."""


class NoPasswordUser(AuthError):
    """A password was given for a user that has none."""


class PasswordTooLong(AuthError):
    """The password is longer than 72 bytes, the limit of bcrypt."""


class VerifyOnlyKey(AuthError):
    """The member cannot sign tokens because it has only a public key."""


class PermissionNotGiven(AuthError):
    """A RoleGrantPermission request contains no permission."""


class PermissionDenied(AuthError):
    """The user does not have the necessary permission."""


class RoleNotGranted(AuthError):
    """The role cannot be revoked because the user does not have it."""


class PermissionNotGranted(AuthError):
    """The permission cannot be revoked because the role does not have it."""


class AuthNotEnabled(AuthError):
    """A client tried to authenticate while auth is disabled."""


class InvalidAuthToken(AuthError):
    """The token is unknown or has expired."""


class InvalidAuthMgmt(AuthError):
    """The change would remove the root user's access, or grant a permission with an invalid range."""


class AuthOldRevision(AuthError):
    """Users or roles changed between authorizing a request and executing it."""


class TokenNotSigned(AuthError):
    """The signing key does not match the signing method."""

    def __str__(self) -> str:
        """Return the same message as the JWT library that etcd uses."""
        return "key is invalid"


class BadTokenOptions(AuthError):
    """`--auth-token` is invalid, or its keys cannot be read. The messages match etcd's."""

    def __init__(self, text: str = "auth: invalid auth options") -> None:
        super().__init__(text)


class CorruptAuth(AuthError):
    """Users or roles in the backend cannot be decoded."""
