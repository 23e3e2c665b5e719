"""The types and interfaces that all other folders of the server use. Nothing here imports those folders.

errors                  errors for rejected requests, and fatal errors
proposals               request IDs, results, and the callbacks that wait for them
scheduler               runs long work in short steps
damage                  what is wrong with a database, and what the member may still do with it
platform                the interfaces of the clock, the disk and threads, real or simulated
peers                   the interfaces that a member needs from its peer port
extension               the interface for further replicated data, which the v2 API uses
comparison_messages     peer messages: comparisons of keys
renewal_batches         peer messages: forwarded lease renewals
space_report            peer messages: space usage
"""
