"""The public operations of the ready-made objects and of etcd's store, with large states to run them on."""
