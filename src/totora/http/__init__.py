"""An HTTP server for a few known purposes: etcd's API, and pages about the state of a node. It needs the extra `etcd`.

- `backlog`: data of responses that waits for a client.
- `buffers`: limits the memory for the requests and responses of all connections of a server.
- `connection`: connects a stream with HTTP/1.1 or HTTP/2, and requests with the handler.
- `exchange`: one HTTP request and its response.
- `frames`: frames of HTTP/2 (RFC 9113, sections 4, 6 and 7).
- `header_blocks`: header blocks of HTTP/2 in the compressed format HPACK (RFC 7541).
- `http1`: HTTP/1.1 connections of a server, without I/O, by the library h11.
- `http2`: HTTP/2 connections of a server, without I/O (RFC 9113).
- `listening`: checks before a port is opened for HTTP.
- `protocol`: what the connections of HTTP/1.1 and HTTP/2 have in common.
- `responses`: responses of HTTP/2, and their flow control.
- `server`: HTTP/1.1 and HTTP/2 on one port, with or without TLS.
- `streams`: `Stream` and `TlsStream`: the transport of a connection, without and with TLS.

An *exchange* is a request with its response. An *upload* is a request with a large body. An *account* counts the memory
of one connection, and a *check* is the server's regular search for clients that stall.
"""
