#!/bin/sh
# Run the tests that depend on Python and on the dependencies (asyncio, types, files, wire format) elsewhere than in .venv:
# on every other supported Python that is installed, and once with the lowest dependencies that pyproject.toml allows.
# The oldest Python runs the broad set of tests, or the newest one if .venv has the oldest. Both are installed if needed.
# The lowest dependencies run the small set, and the other Pythons the smallest.
# The lowest dependencies include all extras, and also run some tests of the command line and of each extra.
# TESTS=... replaces all sets.
# `tools/pythons.sh install` only creates the environments.
# `tools/pythons.sh django` creates .venv-django with the oldest and the newest supported Django, for tests/django.
# `tools/pythons.sh test SEED` or `install SEED` uses only the environment that this number chooses, with the smallest set.
set -eu

action=${1-test}
seed=${2-}
newest=3.15
oldest=3.11
supported="$oldest $newest 3.14 3.13 3.12"
conda_prefix=build/pythons/conda
compiling=--compile
# Searches in simulated disks and in the store of etcd take long, and use nothing that differs between versions.
formats='tests/raft/wire tests/schema tests/state/machine tests/classes/declaring tests/classes/plain tests/classes/ready_made
         tests/classes/saving tests/classes/snapshots tests/classes/store tests/classes/values
         tests/classes/program'
broad="$formats tests/raft/api/test_*.py tests/raft/client/test_*.py tests/raft/links/test_*.py tests/raft/node/test_*.py
       tests/state/test_*.py tests/raft/storage tests/raft/system tests/facade/channels tests/classes/node/test_*.py
       tests/facade/test_*.py tests/offline tests/objects/test_*.py tests/http tests/etcd --ignore=tests/etcd/clients"
for file in test_class_names test_log_readers test_paths test_phrases test_programs test_served test_upgrade \
    stored/test_directories stored/test_served_directory; do
    broad="$broad tests/released/$file.py"
done
# These need packages that only .venv has, or take long, as do the other tests of earlier releases.
for test in released/test_programs.py::test_released_guide_programs_run released/test_programs.py::test_released_examples_run \
    raft/system/test_native_threads.py::test_exit_waits_for_a_thread_that_ends_under_gevent; do
    broad="$broad --deselect=tests/$test"
done
for file in raft/storage/test_bit_flips raft/storage/test_crashes raft/storage/test_derived_values raft/storage/test_each_operation \
    raft/storage/test_failing_disk raft/storage/test_lost_power raft/storage/test_snapshot_crashes \
    etcd/test_store_history etcd/test_store_random etcd/test_store_simulated; do
    broad="$broad --ignore=tests/$file.py"
done
small="$formats tests/facade/channels/test_asyncio.py tests/facade/test_futures.py tests/facade/test_loops.py
       tests/raft/system/test_network.py tests/state/test_program.py tests/raft/links/test_tls.py"
# These long tests run with the Python of .venv and with one other.
smallest=$small
for file in classes/values/test_checksums classes/plain/test_cycles classes/ready_made/test_dictionary classes/store/test_pieces \
    classes/saving/test_restoring classes/snapshots/test_stored_types raft/wire/test_frames; do
    smallest="$smallest --ignore=tests/$file.py"
done
# The lowest dependencies also run these, which use the packages of the extras. etcdctl may not be installed.
extras='tests/cli/test_usage.py tests/cli/test_members.py tests/cli/test_certs.py tests/django/test_backend.py
        tests/etcd/test_flags.py tests/etcd/test_logins.py tests/http/test_header_blocks.py tests/sqlite/connections/test_flushes.py
        tests/sqlite/connections/test_dialect.py --deselect=tests/cli/test_certs.py::test_etcdctl_accepts_the_certificates'
own=$(.venv/bin/python -c 'import sys; print("%d.%d" % sys.version_info[:2])')

# Print the path of the interpreter of this version, from PATH, from pyenv's folder, or as installed below.
find_python() {
    for candidate in "python$1" "${PYENV_ROOT:-$HOME/.pyenv}/versions/$1".*/bin/python "$conda_prefix-$1/bin/python"; do
        if "$candidate" -c 'import ensurepip, venv' 2>/dev/null; then
            echo "$candidate"
            return
        fi
    done
    return 1
}

# Like find_python, but first install this version if it is missing.
get_python() {
    if ! find_python "$1" >/dev/null && command -v micromamba >/dev/null; then
        micromamba create --yes --quiet --prefix "$PWD/$conda_prefix-$1" --override-channels --channel conda-forge \
            "python=$1" >/dev/null || echo "note: micromamba cannot install Python $1" >&2
    fi
    find_python "$1"
}

# install VENV PYTHON REQUIREMENTS...
install() {
    venv=$1 python=$2
    shift 2
    printf '%-9s %s\n' pythons "$action: $("$python" --version), $*"
    [ "$("$venv/bin/python" --version 2>/dev/null)" = "$("$python" --version)" ] || "$python" -m venv --clear "$venv"
    for requirements; do
        "$venv/bin/python" -m pip --disable-pip-version-check install --quiet --no-deps --require-hashes \
            --only-binary :all: "$compiling" --requirement "requirements/$requirements"
    done
    "$venv/bin/python" -m pip --disable-pip-version-check install --quiet --no-deps --no-build-isolation --no-index --editable .
}

# run_tests NAME PYTHON REQUIREMENTS...
run_tests() {
    name=$1
    shift
    install "build/pythons/$name" "$@"
    [ "$action" != install ] || return 0
    "$venv/bin/totora" demo --entries "$entries" --json >build/pythons/demo.json || { cat build/pythons/demo.json; exit 1; }
    # shellcheck disable=SC2086
    LARGE=0 "$venv/bin/python" -m pytest -q -n "$workers" --dist worksteal -p no:cacheprovider -m 'not release' ${TESTS:-$tests}
}

mkdir -p build/pythons
if [ "$action" = django ]; then
    compiling=--no-compile # The tests import only a small part of these packages.
    # The pins choose the release of Django by the version of Python.
    if python=$(get_python "$oldest"); then
        install .venv-django/oldest "$python" django.txt
    else
        echo "note: the oldest Django is not tested, because its pins are for Python $oldest" >&2
    fi
    if python=$(get_python "$newest" || find_python 3.14 || find_python 3.13 || find_python 3.12); then
        install .venv-django/newest "$python" django.txt
    else
        echo 'note: the newest Django is not tested, because it needs Python 3.12 or newer' >&2
    fi
    exit
fi

environments=
for version in $supported; do
    [ "$version" = "$own" ] || environments="$environments $version"
done
if [ -n "$seed" ]; then
    # shellcheck disable=SC2086
    set -- $environments lowest
    shift $((seed % $#))
    chosen=$1
else
    chosen="$environments lowest"
fi

is_chosen() {
    case " $chosen " in *" $1 "*) ;; *) return 1 ;; esac
}

for version in "$oldest" "$newest"; do
    if is_chosen "$version"; then
        get_python "$version" >/dev/null || true
    fi
done

# Many tests of the broad set wait for timeouts, so it gets more workers.
tests=$broad workers=4 entries=300000
[ -z "$seed" ] || tests=$smallest workers=2 entries=30000
missing=
for version in $environments; do
    is_chosen "$version" || continue
    if python=$(find_python "$version"); then
        run_tests "$version" "$python" test.txt
        tests=$smallest workers=2 entries=30000
    else
        missing="$missing $version"
    fi
done
[ -n "$seed" ] || tests=$small workers=2 entries=30000
# If the chosen Python is missing, the lowest dependencies take its place.
if is_chosen lowest || [ -n "$missing" ]; then
    if python=$(get_python "$oldest" || find_python 3.12); then
        tests="$tests $extras"
        run_tests lowest "$python" test.txt lowest.txt
    else
        echo "note: the lowest dependencies are not tested, because they have wheels only for Python $oldest and 3.12" >&2
    fi
fi
[ -z "$missing" ] || printf '%-9s %s\n' pythons "not installed here, so not tested:$missing"
