"""Runs the command line for `python -m totora.cli`."""

from .main import main

if __name__ == "__main__":
    main()
