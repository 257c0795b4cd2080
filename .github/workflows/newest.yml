# Runs tests with the newest, unpinned dependencies, each night or on request. A failure here blocks no pull request.
# actionlint accepts this file, but it has not run on GitHub yet.
name: Newest dependencies

on:
  schedule:
    - cron: "43 3 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # Tests read files of earlier releases from the history.
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      - run: make test-newest
