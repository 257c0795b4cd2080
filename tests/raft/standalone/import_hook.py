"""`python -m tests.raft.standalone.import_hook MODULE ...` runs a module while the packages above the library are missing."""

import runpy
import sys

MISSING = ("totora.classes", "totora.objects", "totora.etcd")


class Finder:
    def __init__(self):
        self.refused = []

    def find_spec(self, name, path=None, target=None):
        if name in MISSING:
            self.refused.append(name)
            raise ModuleNotFoundError(f"the library must not import {name}", name=name)


def main():
    assert "totora" not in sys.modules, "the hook sees every import of totora"
    sys.meta_path.insert(0, finder := Finder())
    del sys.argv[0]
    try:
        runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)
    finally:
        # The module may have caught the error.
        assert not finder.refused, f"it tried to import {finder.refused}"


if __name__ == "__main__":
    main()
