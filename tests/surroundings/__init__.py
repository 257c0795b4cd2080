"""totora in other surroundings than those of the test machine: networks, users, systems, processors and agents.

- `test_table`: the table of surroundings. Add a row there.
- `scenario`: the program that each row runs.
- `addresses/`: a table of the addresses by which nodes on several hosts list each other.
- `test_uwsgi`: the ways to run uWSGI, with and without a thread of totora in its master.
- `test_pyinstaller`: the option that a bundled program needs.
- `enter.sh`: runs any command in a private network, or in an imitation of macOS.
- `macos/`, `agent/`: imitations that Python loads at its start, if their folder is in PYTHONPATH.
- `installed`: the real programs that `tools/surroundings.sh` installs.
"""
