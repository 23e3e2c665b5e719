"""`etcdpyctl auth dump` and `auth apply`, which keep users, roles and permissions in a file.

Both use only etcd's API. It has no transaction for accounts, so the order of the requests must make each
state in between safe.

    command     runs both commands; read it first
    accounts    the model of users and roles, and of one change to them
    document    writes the file
    parsing     reads it, and the passwords that it names
    plan        finds the changes, orders them, and refuses a lockout
    rights      compares the rights of users, for that order
    cluster     reads the accounts, and turns changes into requests
    report      prints the preview and the result
"""
