"""The web console: pages for browsers that show the keys, their history and the cluster.

`static` has the pages. They call the JSON gateway, with the rights of the person who has signed in. The
modules here serve these files and what the gateway cannot tell: the versions of a key, the recent activity of
the member, what fills its database, and calls to other members.
"""
