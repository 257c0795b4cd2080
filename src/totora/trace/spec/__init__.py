"""An executable specification of Raft. Start with `specification.py`.

- `log_rules`: the rules of the specification for the log and the commit index of a server.
- `message_rules`: the rules of the specification for messages that a server sends, and for read indexes.
- `rules`: the rules of the specification in words.
- `servers`: the state of all servers in the specification, with their logs, their durable data and their promises.
- `specification`: an executable specification of Raft, which checks every step of every node.

A *promise* is the state that must be durable before a message may be received, such as the vote that it grants.
"""
