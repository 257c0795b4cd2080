"""Generates programs and their releases, and deploys them in the simulator. See `python -m tests.classes.deploys --help`.

`plans` turns a seed into `edits` and steps. The edits give `programs`, and `source` writes their code. `deploy`
performs the steps on `hosts`, under `traffic`. `model` knows what must be stored, and `manual` what must be accepted.
"""
