"""Check that the pins have wheels on each supported Python and platform: `python tools/wheels.py UV`.

`tools/setup.sh` installs only wheels, so one missing wheel stops `make demo` or `make test`.
That is an error if another version of the package has the wheel. Otherwise no pin helps, and it is only reported.
"""

import subprocess
import sys
import tomllib
from collections import defaultdict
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

CLASSIFIER: Final = "Programming Language :: Python :: "


class Target(NamedTuple):
    python: str
    platform: str


def supported_pythons() -> list[str]:
    classifiers = tomllib.loads(Path("pyproject.toml").read_text())["project"]["classifiers"]
    return [each.removeprefix(CLASSIFIER) for each in classifiers if each.startswith(f"{CLASSIFIER}3.")]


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


def main(uv: str) -> int:
    gaps: defaultdict[tuple[str, str, str | None], list[str]] = defaultdict(list)
    for platform in PLATFORMS:
        for python in supported_pythons():
            target = Target(python, platform)
            for pin in pins_without_wheel(uv, target):
                gaps[pin, platform, pin_with_wheel(uv, target, pin)].append(python)
    for (pin, platform, other), pythons in gaps.items():
        gap = f"{pin} has no wheel for Python {', '.join(pythons)} on {platform}"
        if other is None:
            print(f"note: {gap}, and no other version has one", file=sys.stderr)
        else:
            print(f"error: {gap}, but {other} has one: require it in requirements/*.in", file=sys.stderr)
    return int(any(other is not None for _, _, other in gaps))


if __name__ == "__main__":
    sys.exit(main(sys.argv[1]))
