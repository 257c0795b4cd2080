"""All objects of one release together: their calls, their catalog, and the version in force.

- `declarations`: what replicated objects declare about their stored data, for the comparison of two releases.
- `directory_catalog`: the catalog of a data directory, where the log has one too.
- `edits`: decides whether a release can use the data of a log.
- `kept_queues`: the queues that the catalog in the log has, and this release lacks.
- `possible_copies`: the commands that may have copied a record without a lacked field.
- `previous_release`: what the release of the version in force can read, while this program has a later version.
- `program`: the objects of one release, with the types of their calls, their signature and their catalog.
- `records`: exports and imports of records, as far as nodes take part in them.
- `release`: what one program declares about stored data.
- `usability`: whether this release can use a database, after each of its changes.
- `versions`: the version of a program that is in force, its migrations, and the version that the state needs.
- `views`: lets the objects of a release show what a database with a catalog stores.

Words:

* The *catalog* lists the objects, commands and types of a release. The log *has a catalog* once a leader has recorded
  one. From then on all replicas store the same bytes, whatever their release declares.
* The *declared* type of a stored name is that of this release. The *agreed* type is the one in the log, which every
  stored value fits.
* A *mark* is a declaration that names the version of a change, such as `removed=2`.
* An *addition* is what a release has beyond the catalog of the log, without a mark. A leader logs it before its first
  call.
* A field, attribute or object is *lacked* if the cluster stores it, but the release does not declare it.
* A name is *required* if it was in the catalog when its version came into force, so that no release may lack it.
* A name is *withdrawn* if a mark has removed it, or will remove it in a later version.

Invariants:

* Within a version, the catalog in the log only grows, and nodes keep what their release lacks.
* Until a version is in force, the previous release can read everything that is stored, or the status says that it
  cannot.
"""
