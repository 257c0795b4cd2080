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
# PYTHON=... names the interpreter; without it the first of python3, python3.15 ... python3.11 that will do is taken.
set -eu

venv=.venv
pip="$venv/bin/python -m pip --disable-pip-version-check"

new_enough() {
    "$1" -c 'import sys; sys.exit(sys.version_info < (3, 11))' 2>/dev/null
}

find_python() {
    without_venv=
    for candidate in ${PYTHON:-python3 python3.15 python3.14 python3.13 python3.12 python3.11}; do
        new_enough "$candidate" || continue
        if "$candidate" -c 'import ensurepip, venv' 2>/dev/null; then
            echo "$candidate"
            return
        fi
        without_venv=${without_venv:-$candidate}
    done
    if [ -n "$without_venv" ]; then
        package=$("$without_venv" -c 'import sys; print("python3.%d-venv" % sys.version_info[1])')
        echo "error: $without_venv cannot make virtual environments: its module 'venv' or 'ensurepip' is missing." >&2
        echo "       On Debian and Ubuntu: apt-get install python3-venv   (or $package)" >&2
    else
        echo "error: no Python 3.11 or newer among: ${PYTHON:-python3 python3.15 python3.14 python3.13 python3.12 python3.11}" >&2
        echo "       Install one, or name it: make PYTHON=/path/to/python3" >&2
    fi
    return 1
}

# build_go PROGRAM PACKAGE. The versions are pinned in go.mod; Debian 12 and conda-forge have only etcd 3.4.
# They stay at etcd 3.6, because totora implements the API and reads the snapshots of that release.
build_go() {
    go build -C support/etcd_clients -ldflags=-s -o "$PWD/build/$1" "$2"
}

case ${1-} in
python)
    pins=requirements/${2-dev}.txt
    if [ -n "${PYTHON-}" ] || ! new_enough "$venv/bin/python"; then
        python=$(find_python)
        "$python" -m venv --clear "$venv"
    fi
    printf '%-9s %s\n' setup "$venv, $("$venv/bin/python" --version), packages of $pins"
    # --no-deps: the file names every package, and pip may ask for an extra of one that has none in it.
    $pip install --quiet --no-deps --require-hashes --only-binary :all: --requirement "$pins"
    ;;
project)
    $pip install --quiet --no-deps --no-build-isolation --no-index --editable .
    ;;
bench)
    printf '%-9s %s\n' setup 'packages of requirements/bench.txt'
    $pip install --quiet --no-deps --require-hashes --only-binary :all: --no-binary pysyncobj \
        --requirement requirements/bench.txt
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
    [ -x .venv-etcd/bin/python ] || "$venv/bin/python" -m venv .venv-etcd
    .venv-etcd/bin/python -m pip --disable-pip-version-check install --quiet --no-deps --require-hashes \
        --only-binary :all: --no-binary python-etcd,ydiff --requirement requirements/etcd.txt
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
*)
    sed -n '2,11s/^# //p' "$0" >&2
    exit 2
    ;;
esac
