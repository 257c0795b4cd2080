"""Runs the command line for `python -m totora`."""

from .cli.main import main

if __name__ == "__main__":
    main()
