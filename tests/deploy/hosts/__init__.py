"""`make test-hosts`: follows the page on deployment in containers with a real systemd. pytest does not collect it.

- `__main__`: the steps, and what must hold after each.
- `containers`: the same for `make test-containers`, which follows the page on Docker.
- `image`: its checks of `deploy/Dockerfile`.
- `load`: browsers that write through the balancer.
- `machines`: the containers of `tools/hosts.sh`, and the reader who types at one of them.
- `projects`: a project with SQLAlchemy and one with Django, and their releases.
- `steps`: the steps that both tests share.
"""
