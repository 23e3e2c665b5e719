"""Custom protobuf codecs, for code where message objects are too slow or too strict.

    protobuf          the primitives: varints, wire types, tags and fields
    integers          big-endian integers
    parts             messages kept as lists of byte strings
    field_runs        splits a large message into parts that parse separately
    kv_requests       the decoded Put, DeleteRange and Txn, which both decoders produce
    fast_requests     decodes the most frequent requests without protobuf
    lenient_decoder   decodes committed requests that Go accepts and protobuf rejects
    rewriter          rewrites client requests that Go accepts and protobuf rejects
    responses         encodes headers, ranges, renewals and short Txn responses
    key_values        encodes and reads stored key-values
    entry_head        reads the term and index of a stored Raft entry

The following codecs also use the primitives, but live in higher layers with the types that they encode:

    raft.codec, raft.fast_decoding      Raft's entries and messages
    storage.wal.record                  WAL records, with their frames and CRC chain
    state.mvcc.watch.events             watch events
    state.mvcc.store                    recognizes the put that created a key
    state.mvcc.record_import            builds index entries from the key-values of a snapshot
    server.apply.requests               the envelope of a log entry, with its user
    server.interfaces.proposals         request IDs
    api.rpc.services.large_response     a Txn response around ranges that are read in steps
    api.rpc.services.watch              the watch ID and the fragment flag
    api.peer.codec                      the frames of Raft streams
    operations.backup                   recognizes logins and request IDs in entries
"""
