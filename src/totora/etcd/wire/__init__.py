"""Messages of etcd's version 3 API, and their encodings as protobuf and JSON. Nothing here does input or output.

- `auth`: messages about users and roles: the service Auth.
- `cluster`: messages about the cluster: the services Cluster and Maintenance.
- `elections`: messages of the services Lock and Election.
- `gateway_json`: encodes and decodes messages as JSON, in the form of etcd's gateway.
- `health`: messages of gRPC's health service.
- `kv`: messages about keys: the services KV, Watch and Lease.
- `message`: base class of messages: the annotations of a class are the fields of its protobuf definition.
- `protobuf`: encodes and decodes messages in the binary format of protobuf.
- `requests`: decodes requests.
- `status`: status codes of gRPC, and the errors of etcd's API.
- `transcoding`: converts encoded responses to JSON.
"""
