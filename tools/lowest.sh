#!/bin/sh
# Run tests with the lowest versions of the dependencies that pyproject.toml allows, in build/lowest.
# `make test-lowest` creates that environment, and calls this script.
# The tests are those that depend most on msgspec and uvloop, and some of the command line and of each extra.
# `tools/lowest.sh quick` leaves out the longest of them, as CI does. TESTS=... replaces them all.
set -eu

venv=build/lowest
tests='tests/raft/wire tests/schema tests/state/machine tests/classes/declaring tests/classes/plain tests/classes/ready_made
       tests/classes/saving tests/classes/snapshots tests/classes/store tests/classes/values tests/classes/program
       tests/facade/channels/test_asyncio.py tests/facade/test_futures.py tests/facade/test_loops.py
       tests/raft/system/test_network.py tests/state/test_program.py tests/raft/links/test_tls.py'
# These use the packages of the extras. etcdctl may not be installed.
extras='tests/cli/test_usage.py tests/cli/test_members.py tests/cli/test_certs.py tests/django/test_backend.py
        tests/etcd/test_flags.py tests/etcd/test_logins.py tests/http/test_header_blocks.py tests/sqlite/connections/test_flushes.py
        tests/sqlite/connections/test_dialect.py --deselect=tests/cli/test_certs.py::test_etcdctl_accepts_the_certificates'
if [ "${1-}" = quick ]; then
    for file in classes/values/test_checksums classes/plain/test_cycles classes/ready_made/test_dictionary \
        classes/store/test_pieces classes/saving/test_restoring classes/snapshots/test_stored_types raft/wire/test_frames; do
        tests="$tests --ignore=tests/$file.py"
    done
fi

printf '%-9s %s\n' test 'the demo and pytest, with the packages of requirements/lowest.txt'
"$venv/bin/totora" demo --entries 30000 --json >"$venv/demo.json" || { cat "$venv/demo.json"; exit 1; }
# shellcheck disable=SC2086
LARGE=0 "$venv/bin/python" -m pytest -q -n 2 --dist worksteal -p no:cacheprovider -m 'not release' ${TESTS:-$tests $extras}
