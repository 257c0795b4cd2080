"""`make test-power`: cuts the power of real nodes on real file systems. pytest does not collect it.

- `__main__`: the cases, and the proofs that they would notice a missing sync.
- `cluster`: the processes of a cluster, and what must hold after it has started again.
- `cuts`: collects what a power cut would leave at different steps, and starts a cluster from each.
- `disks`: file systems in image files.
- `scenarios`: what the cluster does while its power is cut.
- `service`: the program of the nodes, and its client.
- `steps`: lets the processes wait at each step, with the library `hook.c`.

A *step* is a system call that matters for durability, such as a sync or a rename. A *cut* is a copy of the images of all
disks. It is *torn* if some unsynced pages have reached the disks first.
"""
