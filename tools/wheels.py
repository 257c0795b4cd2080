"""Check that the pins have wheels on each supported platform: `python tools/wheels.py UV PYTHON_VERSION`.

`tools/setup.sh` installs only wheels, so one missing wheel stops `make demo` or `make test`.
That is an error if another version of the package has the wheel. Otherwise no pin helps, and it is only reported.
"""

import subprocess
import sys
import tomllib
from pathlib import Path
from typing import Final, NamedTuple

PLATFORMS: Final = {
    "x86_64-manylinux_2_28": "dev",
    "aarch64-manylinux_2_28": "dev",
    "x86_64-apple-darwin": "dev",
    "aarch64-apple-darwin": "dev",
    "x86_64-pc-windows-msvc": "test",  # It has no `make`, and tools/windows.sh installs only these pins.
}
"""The pins of each platform. Those of `dev` include those of `test` and `demo`."""


class Target(NamedTuple):
    python: str
    platform: str


def resolve(uv: str, target: Target, requirements: str, *options: str) -> subprocess.CompletedProcess[str]:
    command = [uv, "pip", "compile", "--quiet", "--no-deps", "--no-header", "--no-annotate", *options, "-"]
    command += ["--python-version", target.python, "--python-platform", target.platform]
    return subprocess.run(command, input=requirements, capture_output=True, text=True, check=False)


def pins_without_wheel(uv: str, target: Target) -> list[str]:
    pins = Path(f"requirements/{PLATFORMS[target.platform]}.txt").read_text()
    # This format lists the wheels that fit the target.
    resolved = resolve(uv, target, pins, "--format", "pylock.toml")
    if resolved.returncode != 0:
        sys.exit(resolved.stderr)
    packages = tomllib.loads(resolved.stdout)["packages"]
    return [f"{each['name']}=={each['version']}" for each in packages if not each.get("wheels")]


def pin_with_wheel(uv: str, target: Target, pin: str) -> str | None:
    """The newest version of this package that has a wheel; None: no version has one."""
    resolved = resolve(uv, target, pin.partition("==")[0], "--only-binary", ":all:")
    if resolved.returncode != 0 and "No solution found" not in resolved.stderr:
        sys.exit(resolved.stderr)
    return resolved.stdout.strip() or None


def main(uv: str, python: str) -> int:
    has_failed = False
    for platform in PLATFORMS:
        target = Target(python, platform)
        for pin in pins_without_wheel(uv, target):
            gap = f"{pin} has no wheel for Python {python} on {platform}"
            if other := pin_with_wheel(uv, target, pin):
                print(f"error: {gap}, but {other} has one: require it in requirements/*.in", file=sys.stderr)
                has_failed = True
            else:
                print(f"note: {gap}, and no other version has one", file=sys.stderr)
    return int(has_failed)


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
