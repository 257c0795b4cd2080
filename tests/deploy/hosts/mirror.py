"""Copies the packages of a Python from conda-forge into a folder. `tools/hosts.sh` runs this beside py-rattler.

python mirror.py FOLDER VERSION
"""

import asyncio
import sys
from pathlib import Path

import rattler
from rattler.index import index_fs
from rattler.package_streaming import download_to_path


async def mirror(folder, version):
    gateway, system = rattler.Gateway(cache_dir=Path("cache")), rattler.VirtualPackage.detect()
    for package in await rattler.solve(
        ["conda-forge"], [f"python {version}.*"], gateway, virtual_packages=system
    ):
        (folder / package.subdir).mkdir(parents=True, exist_ok=True)
        await download_to_path(rattler.Client(), package.url, folder / package.subdir / package.file_name)
    await index_fs(folder)


if __name__ == "__main__":
    asyncio.run(mirror(Path(sys.argv[1]), sys.argv[2]))
