"""Logins, tokens and rights of etcd's users.

- `authorizer`: finds the user of a call, and checks the right that `methods` requires for it.
- `logins`: the service Auth: users log in with a password and get a token, which every member accepts.
- `passwords`: hashes and checks passwords, without slowing down the node.
- `tokens`: issues and checks the tokens of users.
"""
