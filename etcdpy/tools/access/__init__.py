"""Brings users, roles and permissions into the state that a file describes.

etcd's API has no transaction for accounts, so the order of the requests must make each state in between safe.

    accounts    the model of users and roles, and of one change to them; read it first
    document    writes the file
    parsing     reads it, and the passwords that it names
    plan        finds the changes, orders them, and refuses a lockout
    rights      compares the rights of users, for that order
    cluster     reads the accounts, and turns changes into requests
"""
