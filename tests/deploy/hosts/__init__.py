"""`make test-hosts`: follows the page on deployment in containers with a real systemd. pytest does not collect it.

- `__main__`: the steps, and what must hold after each.
- `containers`: the same for `make test-containers`, which follows the page on Docker.
- `image`: its checks of `deploy/Dockerfile`.
- `installer`: checks which build of SQLite the installer of Python chooses.
- `load`: browsers that write through the balancer.
- `machines`: the containers of `tools/hosts.sh`, and the reader who types at one of them.
- `mirror`: copies the packages of a Python from conda-forge, because the hosts cannot reach that.
- `pause`: measures the outage of a deploy with a pause, with the scripts of 0.19.0 and with these.
- `projects`: a project with SQLAlchemy and one with Django, and their releases.
- `steps`: the steps that several runs share.
- `upgrade`: takes a cluster of the scripts of 0.19.0 through a new SQLite, an interrupted migration, lost hosts and a restore.
"""
