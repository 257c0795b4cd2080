#!/bin/sh
# Build the source archive and the wheel into dist, install the wheel outside the clone, and run the demo with it.
# `tools/package.sh v1.2.3` first checks that the source is that release. Nothing is published.
# PYTHON=... names the interpreter. All other packages have the versions of requirements/demo.txt.
set -eu
cd "$(dirname "$0")/.."

tag=${1-}
clone=$PWD
version=$(sed -n 's/^__version__.* = "\(.*\)"$/\1/p' src/totora/__init__.py)

fail() {
    echo "error: $*" >&2
    exit 1
}

# A package index never takes a second file for a version, so these mistakes cannot be corrected later.
if [ -n "$tag" ]; then
    [ "$tag" = "v$version" ] || fail "the tag is $tag, but src/totora/__init__.py has the version $version"
    grep -A2 -Fx "## $version" CHANGELOG.md | grep -q '^Released on ' ||
        fail "CHANGELOG.md has no line \"Released on ...\" for $version"
fi

python=$(tools/find_python.sh)
outside=$(mktemp -d)
trap 'rm -rf "$outside"' EXIT
trap 'exit 1' HUP INT TERM
unset PYTHONPATH # It could lead to the source instead of the wheel.
export PIP_DISABLE_PIP_VERSION_CHECK=1

printf '%-9s %s\n' package "dist, version $version"
"$python" -m venv "$outside/builder"
"$outside/builder/bin/pip" install --quiet --no-deps --require-hashes --only-binary :all: --requirement requirements/demo.txt
rm -rf dist # The workflow publishes all that is there.
"$outside/builder/bin/hatchling" build --target sdist
# The wheel is built from the archive, to show that the archive is complete.
"$outside/builder/bin/pip" wheel --quiet --no-deps --no-build-isolation --no-cache-dir --wheel-dir dist "dist/totora-$version.tar.gz"

printf '%-9s %s\n' package 'the demo, from the wheel'
cd "$outside"
"$python" -m venv user
# As constraints, the pins install nothing by themselves. So a dependency that the wheel does not declare is missing.
sed -n 's/^\([a-z].*\) \\$/\1/p' "$clone/requirements/demo.txt" >constraints.txt
user/bin/pip install --quiet --constraint constraints.txt "$clone/dist/totora-$version-py3-none-any.whl[cli,speed]"
user/bin/totora demo
