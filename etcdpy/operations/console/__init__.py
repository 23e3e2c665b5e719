"""The web console: a browser UI that shows the keys, their history and the cluster.

The pages call the JSON gateway as the signed-in user. These modules provide what the gateway lacks.

    static/, pages   the HTML, JavaScript and CSS; how they are served
    console          routes and access checks, and the versions of a key (read this first)
    activity, usage  samples for the charts; the breakdown of database usage
    top              the traffic of all members
    findings         doctor's report, for which `local_source` reads this member
    member_calls     RPCs to other members, which get their token from `member_tokens`
    password_check   whether a user has a password, and whether it is right
"""
