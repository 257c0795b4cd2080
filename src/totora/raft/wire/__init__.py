"""The network protocol: frames, message encoding and the handshake. It contains no I/O and does not use pickle.

- `client`: messages between client processes and nodes, except `Propose` and its answers.
- `codec`: encoding of messages: a small MessagePack header, followed by the unchanged bytes of the batches.
- `django_advice`: explains the errors of Django in a process that has not set it up.
- `entries`: encodes and decodes the user's log entries.
- `exceptions`: encodes an exception of a state machine, and recreates it in another process.
- `frames`: frames on a byte stream.
- `handshake`: the first frames of a connection, and the rules for accepting it.
- `json_datagrams`: encoding of messages as JSON datagrams.
- `keyed`: reduces a result to the form of which replicas compare a checksum.
- `lost_results`: adds the class `ResultLost` to the error of a command that has taken effect.
- `object_entries`: what a reader of any log needs to recognise the entries of replicated objects.
- `presence`: the messages by which new nodes discover each other.
- `recorded`: the entry that a leader appends in place of a call of a SQLite method.
- `results`: encodes the results of a state machine.
- `source_lines`: the source lines of a remote traceback.
- `texts`: makes the texts of errors encodable and printable, and words the holder of the write lock.

The *dialler* opens a connection, and the *acceptor* answers. A *blob* is the part of a frame with the batches. The
*first release* is totora 0.1.0. A *catalog* has the schemas of a program's commands and stored data.

To add a request of a client:

1. Add the request and its response in `raft/wire/client.py`, each with a free tag, and add both to the union of
   messages.
2. Add a `case` in `raft/node/requests/serving.py` that calls a method of `raft/node/requests/requests.py`.
3. Send it in `raft/client/client_link.py`, and pass the response on in `Responses.handle`.

A message between nodes is defined in `raft/core/messages.py`. It is handled in `raft/core/raft.py`, or in
`raft/session/engine.py` if it does not change the state of Raft. The tests of this package have samples of all
messages, which also guard the format.
"""
