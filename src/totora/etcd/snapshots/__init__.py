"""etcd's snapshot files, which `etcdctl snapshot save` writes (docs/design/etcd-store.md#etcds-snapshot-files)."""
