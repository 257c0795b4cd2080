"""etcd's snapshot files, which `etcdctl snapshot save` writes (docs/appendix/design/etcd-store.md#etcds-snapshot-files).

- `exporting`: the content of a store at one moment, as the buckets of a snapshot of etcd.
- `importing`: fills a new store with the content of a snapshot of etcd.
- `pages`: the format of bbolt, the database of etcd: a tree of pages for each bucket, and one that lists the buckets.
- `reader`: reads the buckets of a snapshot of etcd.
- `records`: what etcd stores in the buckets of its database.
- `writer`: writes buckets as a snapshot of etcd, without a temporary file.
"""
