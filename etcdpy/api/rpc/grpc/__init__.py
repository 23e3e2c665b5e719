"""gRPC on top of the HTTP/2 engine: what all services and transports share.

router             finds the method for a path and runs the checks of every RPC
call               one RPC: the interface between a service and its transport
member_view        the member interface that services use
request_headers    the method, metadata and timeout of a call
message_reader     splits a request body into messages and decompresses them
request_decoding   decodes requests, and re-encodes them in canonical form
permissions        identifies the caller and checks reads and admin calls
backpressure       queues RPCs under overload
size_classes       gives reads of each size their own turn
errors             the gRPC status and text of each exception
call_metrics       the `grpc_server_*` metrics
observation        the hooks through which the audit log follows an RPC
traffic            counts requests for `etcdpyctl top`, while somebody runs it
traffic_tables     the sums of one such count
request_keys       finds the key prefix of a request for it
request_log        logs slow RPCs, and all of them at the level `debug`
"""
