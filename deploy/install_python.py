"""Installs the newest Python of a version from conda-forge, and prints the path of the interpreter.

    python install_python.py FOLDER VERSION CHANNEL

`upload.sh` runs this file on one host, in a temporary directory, and copies the result to the other hosts.
"""

# pyright: basic, reportMissingImports=false

import asyncio
import hashlib
import os
import shutil
import sys
from pathlib import Path

import rattler

CACHE = Path("cache").absolute()
HOST_CERTIFICATES = "/etc/ssl/certs/ca-certificates.crt"


async def install(folder: Path, version: str, channel: str) -> Path:
    """Install the interpreter with its libraries into a subfolder, unless that is complete already, and return it."""
    packages = await rattler.solve(
        [channel],
        [f"python {version}.*"],
        gateway=rattler.Gateway(cache_dir=CACHE),
        virtual_packages=rattler.VirtualPackage.detect(),
    )
    # The name depends on all packages, so a newer SQLite never changes the folder that a running release uses.
    digest = hashlib.sha256(" ".join(sorted(each.file_name for each in packages)).encode()).hexdigest()
    python = next(each for each in packages if each.name.normalized == "python")
    prefix = folder / f"{python.version}-{digest[:12]}"
    if not (prefix / ".complete").exists():
        shutil.rmtree(prefix, ignore_errors=True)
        await rattler.install(packages, prefix, cache_dir=CACHE, show_progress=False)
        # Trust what the host trusts. The packaged list would lack a private authority, and would get no updates.
        (prefix / "ssl/cert.pem").unlink()
        (prefix / "ssl/cert.pem").symlink_to(HOST_CERTIFICATES)
        os.sync()
        (prefix / ".complete").touch()
    return prefix


if __name__ == "__main__":
    folder, version, channel = sys.argv[1:]
    try:
        print(asyncio.run(install(Path(folder), version, channel)) / "bin/python")  # noqa: T201
    except Exception as error:  # The errors of rattler have no common base class.
        sys.exit(f"{type(error).__name__}: {error}")
