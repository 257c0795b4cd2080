"""Logs with entries of earlier feature levels, which show that these entries keep their effect.

A leader of this release cannot write such entries. So an earlier release has written them once in the simulator, and
`data` keeps the disks of its hosts. The test stands beside the other tests of its subject:

    @replays("DEPTH_LIMIT")
    def test_data_of_earlier_rules_has_no_limit(log):
        with Cluster(1, machine=Documents) as cluster:
            if log.is_recording:
                cluster.start().attach(Documents()).emit.wait(DEPTH_MAX + 20)
            log.load(cluster.world, "deep_values")
            ...  # Start the cluster, and assert the old effect.

Each new `Rule` that changes the effect of an entry needs such a test. To record its log, extract `programs.tar.xz` of
the last release into FOLDER, run the test with that package, and commit the new file:

    RECORD_LOGS=1 PYTHONPATH=FOLDER/src .venv/bin/pytest FILE::TEST

A stored log is never replaced, so its test must keep the names and types of its classes.

Release 0.17.0 has recorded the logs of the levels below 15. It was the last one that could lead at each of them.
"""
