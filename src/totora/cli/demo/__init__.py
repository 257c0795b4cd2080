"""`totora demo` runs a cluster on this host, kills its leader, and checks that no acknowledged entry is lost.

- `cluster`: starts, watches, kills and stops node processes on this host.
- `command`: `totora demo`: three node processes replicate a text.
- `feed`: sends the lines to the cluster, one request for each, and records the acknowledgements.
- `live`: shows the demo on a terminal: a table of the three nodes, the progress, and the events below them.
- `logs`: reads the log from the data directory of a stopped node, without changing anything.
- `node`: a node of the demo as a separate process: `python -m totora.cli.demo.node SETUP`, with SETUP as JSON.
- `steps`: the base class of the demo and of its tour: runs the steps, reports events, and stops at the first error.
- `text`: the text that the demo replicates: the lines of a file, or of this project.
- `tour`: `totora demo --tour`: changes the members of a cluster while lines are appended.
- `verify`: compares the logs on disk with the lines that the cluster acknowledged.
- `views`: shows the demo without a terminal: as plain lines, or as JSON lines.
"""
