"""`totora etcd`: translates the configuration of etcd into a node that serves its API."""
