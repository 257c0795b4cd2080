# Builds the manual on Read the Docs, like `make docs`. It has not run there yet.
version: 2

build:
  os: ubuntu-24.04
  tools:
    python: "3.15"

python:
  install:
    # The reference imports all modules, so it needs the optional dependencies too.
    - requirements: requirements/dev.txt
    - method: pip
      path: .

sphinx:
  configuration: docs/conf.py
  fail_on_warning: true
