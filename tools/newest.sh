#!/bin/sh
# Run tests with the newest version of each dependency, so that a new SQLAlchemy or click fails here before it fails for users.
# Arguments go to pytest, in place of the usual tests. PYTHON=... names the interpreter.
set -eu
cd "$(dirname "$0")/.."

python=$(tools/find_python.sh)

# Each run begins with an empty environment, because pip would keep the versions that it has.
venv=$(mktemp -d)
trap 'rm -rf "$venv"' EXIT
trap 'exit 1' HUP INT TERM
export PIP_DISABLE_PIP_VERSION_CHECK=1

"$python" -m venv "$venv"
printf '%-9s %s\n' newest "$("$venv/bin/python" --version), packages of requirements/dev.in without their pins"
# With the extras, the upper bounds of pyproject.toml apply, as they do for users.
"$venv/bin/pip" install --quiet --requirement requirements/dev.in --editable '.[certs,cli,django,etcd,speed,sqlalchemy]'
# After a failure, compare this list with that of the last run that has passed.
"$venv/bin/pip" freeze --exclude-editable

run_tests() {
    LARGE=0 "$venv/bin/python" -m pytest -q -n 2 --dist worksteal -p no:cacheprovider "$@"
}

if [ $# -gt 0 ]; then
    run_tests "$@"
else
    run_tests
    # The slow tests of the code that depends most on other packages.
    run_tests -m 'slow and not release and not alone' tests/cli tests/django tests/frameworks tests/http tests/schema \
        tests/sqlite/connections/test_dialect.py tests/sqlite/connections/test_flushes.py \
        tests/sqlite/connections/test_suite.py
fi
