#!/bin/sh
# requirements/*.txt anew from requirements/*.in: every package pinned and hashed, for Python 3.15, with no
# address in it. `make pins UPGRADE=1` moves all pins; without it only what the .in files ask for moves.
set -eu

python=$(tools/find_python.sh)
uv=build/uv
[ -x "$uv/bin/uv" ] || {
    "$python" -m venv "$uv"
    "$uv/bin/python" -m pip install --quiet --disable-pip-version-check uv
}
version=3.15
compile() {
    "$uv/bin/uv" pip compile --quiet --universal --python-version "$version" --generate-hashes --no-emit-index-url \
        --no-header --no-annotate "$@"
}
for name in dev bench etcd agents django-oldest; do
    compile ${UPGRADE:+--upgrade} "requirements/$name.in" --output-file "requirements/$name.txt"
done
# The same versions, but only what the tests, the demo or Django need; and the lowest versions that pyproject.toml allows.
for name in test demo django; do
    compile --constraints requirements/dev.txt "requirements/$name.in" --output-file "requirements/$name.txt"
done
compile --resolution lowest-direct --all-extras pyproject.toml --output-file requirements/lowest.txt
"$python" tools/wheels.py "$uv/bin/uv" "$version"

# Only the last release runs on this Python.
version=3.11
compile ${UPGRADE:+--upgrade} requirements/released.in --output-file requirements/released.txt
