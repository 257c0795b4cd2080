#!/bin/sh
# Make .venv with everything that is pinned, and the project in it, editable. `make` calls this; so may you.
#   tools/setup.sh python     the environment and the pins; `python demo`: only those for `make demo`
#   tools/setup.sh project    the project itself; needs no network
#   tools/setup.sh bench      what `make bench` needs besides; with Go, also the programs for its comparisons
#   tools/setup.sh rust       raft-rs, for `python -m bench.compare --all`
#   tools/setup.sh go         build/etcd and build/etcd-clients: etcd itself, and clients of its API
#   tools/setup.sh etcd       the same, and further clients for tests/etcd: .venv-etcd and build/kubernetes
#   tools/setup.sh sqlite     build/sqlite: three versions of SQLite, for the tests of its upgrade
#   tools/setup.sh s3         build/s3: restic and a server for S3, for the test of copied backups
#   tools/setup.sh django     .venv-django: the oldest and the newest supported Django, for tests/django
#   tools/setup.sh lowest     build/lowest: the lowest dependencies that pyproject.toml allows
#   tools/setup.sh released   build/released: Python 3.11, which the installation must refuse, and on which old releases run
# PYTHON=... names the interpreter. Without it, tools/find_python.sh chooses one.
set -eu

venv=.venv

new_enough() {
    PYTHON=$1 tools/find_python.sh >/dev/null 2>&1
}

# create_environment FOLDER: an environment with the Python of .venv. It replaces one whose Python is too old.
create_environment() {
    new_enough "$1/bin/python" || "$venv/bin/python" -m venv --clear "$1"
}

# install_pins FOLDER NAME [OPTION...]: install requirements/NAME.txt into that environment.
install_pins() {
    folder=$1 pins=requirements/$2.txt
    shift 2
    # --no-deps: the file names every package, and pip may ask for an extra of one that has none in it.
    "$folder/bin/python" -m pip --disable-pip-version-check install --quiet --root-user-action ignore --no-deps \
        --require-hashes --only-binary :all: "$@" --requirement "$pins"
}

# install_project FOLDER
install_project() {
    "$1/bin/python" -m pip --disable-pip-version-check install --quiet --no-deps --no-build-isolation --no-index --editable .
}

# build_go PROGRAM PACKAGE. The versions are pinned in go.mod; Debian 12 and conda-forge have only etcd 3.4.
# They stay at etcd 3.6, because totora implements the API and reads the snapshots of that release.
build_go() {
    go build -C support/etcd_clients -ldflags=-s -o "$PWD/build/$1" "$2"
}

case ${1-} in
python)
    if [ -n "${PYTHON-}" ] || ! new_enough "$venv/bin/python"; then
        python=$(tools/find_python.sh)
        "$python" -m venv --clear "$venv"
    fi
    printf '%-9s %s\n' setup "$venv, $("$venv/bin/python" --version), packages of requirements/${2-dev}.txt"
    install_pins "$venv" "${2-dev}"
    ;;
project)
    install_project "$venv"
    ;;
bench)
    printf '%-9s %s\n' setup 'packages of requirements/bench.txt'
    install_pins "$venv" bench --no-binary pysyncobj
    printf '%-9s %s\n' setup 'build/peers, programs for the comparisons'
    rm -f build/peers/go-raft-node # After a failed build, an outdated one would be measured.
    build_go etcd-clients . &&
        go build -C bench/systems/go -o "$PWD/build/peers/go-raft-node" . ||
        echo 'note: etcd and the libraries for Go are not compared: they need Go 1.27 or newer' >&2
    ;;
rust)
    cargo build --quiet --release --manifest-path bench/systems/rust/Cargo.toml --target-dir build/peers
    ;;
go)
    if command -v go >/dev/null; then
        printf '%-9s %s\n' setup 'build/etcd-clients and build/etcd, Go programs'
        build_go etcd-clients . &&
            build_go etcd/etcd go.etcd.io/etcd/server/v3 &&
            build_go etcd/etcdutl go.etcd.io/etcd/etcdutl/v3 || {
            echo "error: cannot build the Go programs in support/etcd_clients. They need Go 1.27 or newer, and the module registry." >&2
            exit 1
        }
    fi
    ;;
etcd)
    # An environment of its own, because the clients need other versions of some packages than the project.
    printf '%-9s %s\n' setup '.venv-etcd, packages of requirements/etcd.txt'
    create_environment .venv-etcd
    install_pins .venv-etcd etcd --no-binary python-etcd,ydiff
    "$0" go
    if ! command -v kube-apiserver >/dev/null; then
        printf '%-9s %s\n' setup 'build/kubernetes, programs of Kubernetes'
        micromamba create --yes --quiet --prefix build/kubernetes --override-channels --channel conda-forge \
            kubernetes-server=1.34 kubernetes-client=1.34 >/dev/null ||
            echo 'note: Kubernetes is not tested, because kube-apiserver is missing and micromamba cannot install it' >&2
    fi
    ;;
sqlite)
    printf '%-9s %s\n' setup 'build/sqlite, three versions of SQLite'
    for version in 3.40.0 3.45.1 3.54.1; do
        micromamba create --yes --quiet --prefix "$PWD/build/sqlite/$version" --override-channels \
            --channel conda-forge --no-deps "libsqlite=$version" >/dev/null ||
            echo "note: upgrades of SQLite are not tested, because micromamba cannot install $version" >&2
    done
    ;;
s3)
    printf '%-9s %s\n' setup 'build/s3, restic and SeaweedFS'
    micromamba create --yes --quiet --prefix "$PWD/build/s3" --override-channels --channel conda-forge \
        restic=0.18 seaweedfs=4.18 >/dev/null ||
        echo 'note: copies to S3 are not tested, because micromamba cannot install restic and SeaweedFS' >&2
    ;;
django)
    printf '%-9s %s\n' setup '.venv-django, the oldest and the newest Django'
    for age in oldest newest; do
        create_environment ".venv-django/$age"
        # The tests import only a small part of these packages.
        install_pins ".venv-django/$age" django --no-compile
        install_project ".venv-django/$age"
    done
    install_pins .venv-django/oldest django-oldest --no-compile
    ;;
lowest)
    printf '%-9s %s\n' setup 'build/lowest, packages of requirements/test.txt and lowest.txt'
    create_environment build/lowest
    install_pins build/lowest test
    # These releases work with Python 3.15, but are older than it, so they have no wheels for it.
    install_pins build/lowest lowest --no-binary pyyaml,regex
    install_project build/lowest
    ;;
released)
    printf '%-9s %s\n' setup 'build/released, Python 3.11 with the packages of requirements/released.txt'
    if micromamba create --yes --quiet --prefix "$PWD/build/released" --override-channels --channel conda-forge \
        python=3.11 >/dev/null; then
        install_pins build/released released
    else
        echo 'note: the refusal of Python 3.11 is not tested, because micromamba cannot install it' >&2
    fi
    ;;
*)
    sed -n '2,14s/^# //p' "$0" >&2
    exit 2
    ;;
esac
