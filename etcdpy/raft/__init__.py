"""The Raft consensus algorithm as a pure state machine: no socket, clock, thread, file or random source.

Other packages use `raw_node` (the interface), `messages` (its input and output), `codec` (the same as raftpb
bytes), `config` and `errors`. Inside, `core` has the state and the rules that are common to all roles,
`election`, `follower` and `leader` handle the messages of each role, and `log`, `tracker`, `confchange` and
`read_only` are their parts. `fast_decoding` is the fast path of `codec`.
"""
