"""`totora etcd`: translates the configuration of etcd into a node that serves its API.

- `command`: `totora etcd` runs a node with the configuration of etcd.
- `config_file`: reads etcd's configuration file.
- `configuration`: what etcd's flags mean for a node and for the server of etcd's API.
- `flags`: the values of etcd's flags, read as Go reads them.
- `importing`: the part of `totora restore` that makes a member of a new cluster from a snapshot of etcd.
- `listening`: the URLs that a member listens on: free ports for port 0, and conflicts between them.
- `members`: maps the names of etcd's members to the IDs of nodes.
- `security`: the TLS contexts for etcd's flags.
- `served_objects`: the objects of the nodes that the command line runs without a program of the user.
- `serving`: the extension for --etcd: it serves etcd's API from the store among the objects of a node.
- `sources`: collects the flags from the command line, the environment and the file, with etcd's precedence.
- `table`: the flags of etcd 3.4 to 3.6, by what totora does with them.
"""
