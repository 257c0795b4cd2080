"""Whether a release can use the data of a log: the diffs find its edits, `judging` decides, and `wording` explains.

- `judging`: judges the edits of a release, and so decides whether it can use the data of a log.
- `kinds`: each way in which a release can differ from the catalog and the agreed types of a log.
- `release_diff`: finds the edits that lead from the catalog and the agreed types of a log to a release.
- `type_diff`: finds the edits in the type of one stored name: an attribute, or the values of a `Dict` or `Set`.
- `wording`: the message for each edit of a release, with its remedy.

An *edit* is one difference between a release and the log. The *catalog* is the log's list of the program's objects,
commands and types. An *agreed* type is the one that the log records for an attribute. A *mark* is a declaration that
names the version of a change, such as `removed=2`.
"""
