"""Authentication and authorization: users, roles, permissions and tokens.

`AuthStore` is the replicated state and checks permissions. The server and the client port identify the user
of each request and call these checks. Read `store` first.

    store             users and roles, changes to them, and the permission checks
    errors            one exception for each refusal
    ranges            whether a user's permissions cover a key range
    rights            what a role allows, and the digests that members compare
    tokens            simple tokens, and the parsing of `--auth-token`
    jwt_tokens        signed tokens and their keys
    passwords         bcrypt hashes and their cost
    inverted_ranges   etcd's result for a range that ends before its start
    permission_order  etcd's order of a role's permissions
"""

lazy from etcdpy.state.auth.errors import AuthError
lazy from etcdpy.state.auth.store import ROOT, Account, AuthStore, Login
lazy from etcdpy.state.auth.tokens import NO_USER, AuthInfo, NoTokens, Tokens, make_tokens

__all__ = [
    "AuthStore",
    "Account",
    "Login",
    "AuthInfo",
    "NO_USER",
    "ROOT",
    "Tokens",
    "NoTokens",
    "make_tokens",
    "AuthError",
]
