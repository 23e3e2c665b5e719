"""Errors of authentication and authorization. `rpc.grpc.errors` has the texts that clients receive."""


class AuthError(Exception):
    """Base class of the errors in this package."""


class RootUserNotExist(AuthError):
    """AuthEnable, but the user root does not exist."""


class RootRoleNotExist(AuthError):
    """AuthEnable, but the user root does not have the role root."""


class UserAlreadyExist(AuthError):
    """UserAdd with the name of an existing user."""


class UserEmpty(AuthError):
    """The request has no user, or an empty user name."""


class UserNotFound(AuthError):
    """The user does not exist."""


class RoleAlreadyExist(AuthError):
    """RoleAdd with the name of an existing role."""


class RoleNotFound(AuthError):
    """The role does not exist."""


class RoleEmpty(AuthError):
    """RoleAdd with an empty name."""


class NameTooLong(AuthError):
    """UserAdd or RoleAdd with a name that does not fit into a snapshot."""


class AuthFailed(AuthError):
    """Unknown user or wrong password."""


class NoPasswordUser(AuthError):
    """A password was given for a user that has none."""


class PasswordTooLong(AuthError):
    """The password is longer than 72 bytes, the limit of bcrypt."""


class VerifyOnlyKey(AuthError):
    """The member cannot sign tokens because it has only a public key."""


class PermissionNotGiven(AuthError):
    """RoleGrantPermission without a permission."""


class PermissionDenied(AuthError):
    """The user does not have the necessary permission."""


class RoleNotGranted(AuthError):
    """UserRevokeRole with a role that the user does not have."""


class PermissionNotGranted(AuthError):
    """RoleRevokePermission with a permission that the role does not have."""


class AuthNotEnabled(AuthError):
    """Authenticate while auth is disabled."""


class InvalidAuthToken(AuthError):
    """The token is unknown or has expired."""


class InvalidAuthMgmt(AuthError):
    """A change that would remove the last administrator, or a permission with an invalid range."""


class AuthOldRevision(AuthError):
    """Users or roles changed between the check of a request and its execution."""


class TokenNotSigned(AuthError):
    """The signing key does not match the signing method."""

    def __str__(self) -> str:
        """Return the text of the JWT library that etcd uses."""
        return "key is invalid"


class BadTokenOptions(AuthError):
    """The value of `--auth-token` is invalid, or its keys cannot be read; the text is etcd's."""

    def __init__(self, text: str = "auth: invalid auth options") -> None:
        super().__init__(text)


class CorruptAuth(AuthError):
    """Users or roles in the backend cannot be decoded."""
