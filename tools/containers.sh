#!/bin/bash
# Boots hosts that each have their own Docker engine, for docs/guide/docker.md. It needs root on Debian.
#
#   tools/containers.sh up              boot the hosts 10.0.0.1, 10.0.0.2, 10.0.0.3 and 10.0.0.10
#   tools/containers.sh on N [COMMAND]  run a command or a shell on host N, as root
#   tools/containers.sh down            remove all hosts
#   tools/containers.sh test [KIND...]  what `make test-containers` runs
#
# These are the hosts of tools/hosts.sh, whose other commands work too. Host 10 is your computer, the balancer,
# and registry.example.com:5000. Its only image is a stand-in for python:3.15-slim, with curl, restic and tini.
# CONTAINERS_CACHE (default: build/containers) keeps the base system. In a build, pip finds its folder share/wheels.
set -euo pipefail

TOOLS=$(dirname "$(realpath "$0")")
case ${1--h} in -h | --help) sed -n '2,11s/^# \?//p' "$0"; exit 2 ;; esac
HOSTS_WITH_DOCKER=1 HOSTS_CACHE=${CONTAINERS_CACHE:-$TOOLS/../build/containers} exec "$TOOLS/hosts.sh" "$@"
