"""The Django recipe as the manual shows it, and the errors of commands that use Django in a node."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from django.core.exceptions import AppRegistryNotReady, ImproperlyConfigured

from tests.frameworks.recipe import PAGE
from tests.machinery.pages import ROOT, Terminal, block
from totora.cli.support.exits import Failed
from totora.cli.support.user_code import import_service
from totora.raft.wire.exceptions import decode_exception, encode_exception

FILES = {
    "shop/state.py": "py",
    "shop/urls.py": "py",
    "shop/templates/bookings.html": r"html\+django",
    "worker.py": "py",
}
USES_SETTINGS = (
    "        from django.utils import timezone\n        timezone.now()\n        self.last_id += 1\n"
)


@pytest.mark.slow
def test_page_works(tmp_path):
    """The command also calls `timezone.now()`, which the recipe promises to work."""
    (command,) = (line for line in PAGE.splitlines() if line.endswith("manage.py runserver"))
    with Terminal(tmp_path, PYTHONDONTWRITEBYTECODE="1", PYTHONPATH=str(ROOT)) as terminal:
        _install, create = block(PAGE, "sh", "startproject").split("\n", 1)
        terminal.run(create)
        terminal.run("echo 'TIME_ZONE = \"Europe/Berlin\"' >> shop/settings.py")
        for name, language in FILES.items():
            text = block(PAGE, language, f"# {name}")
            (tmp_path / name).write_text(text.replace("        self.last_id += 1\n", USES_SETTINGS))
        shutil.copy(Path(__file__).parent / "programs/django_recipe.py", tmp_path / "browse.py")
        output = terminal.run(command.replace("manage.py runserver", "browse.py"))
    assert "the page works" in output
    assert "lost a change" not in output
    assert "TIME_ZONE" not in output


@pytest.mark.slow
@pytest.mark.parametrize(
    ("line", "offset", "warns"),
    [
        ("from django.conf import settings; settings.TIME_ZONE", "9:00:00", False),
        ("os.environ['TZ'] = 'UTC'", "0:00:00", False),
        ("from django.conf import settings", "0:00:00", True),
        ("", "0:00:00", True),
    ],
)
def test_node_has_the_time_zone_of_django_or_warns(tmp_path, line, offset, warns):
    (tmp_path / "zone_settings.py").write_text("TIME_ZONE = 'Asia/Tokyo'")
    (tmp_path / "zone_state.py").write_text(
        "import os, totora.objects\n"
        "os.environ['DJANGO_SETTINGS_MODULE'] = 'zone_settings'\n"
        f"{line}\n"
        "service = totora.Service(totora.objects.Queue(int))\n"
    )
    program = (
        "import datetime, os, time\n"
        "os.environ['TZ'] = 'UTC'\n"
        "time.tzset()\n"
        "del os.environ['TZ']\n"
        "from totora.cli.support.user_code import import_service\n"
        "import_service('zone_state:service')\n"
        "print(datetime.timedelta(seconds=-time.timezone))\n"
    )
    ended = subprocess.run(
        [sys.executable, "-c", program], cwd=tmp_path, capture_output=True, text=True, check=True
    )
    assert ended.stdout.strip() == offset
    assert ("TIME_ZONE" in ended.stderr) == warns


@pytest.mark.parametrize(
    ("error", "advice"),
    [
        (ImproperlyConfigured("You must either define DJANGO_SETTINGS_MODULE"), "lacks Django's settings"),
        (AppRegistryNotReady("Apps aren't loaded yet."), "does not call django.setup()"),
    ],
)
def test_error_says_what_the_node_lacks(error, advice, tmp_path, monkeypatch):
    (note,) = decode_exception(encode_exception(0, error), frozenset()).__notes__
    assert advice in note

    (tmp_path / "needs_django.py").write_text(f"from django.core.exceptions import *\nraise {error!r}")
    monkeypatch.syspath_prepend(tmp_path)
    with pytest.raises(Failed) as failed:
        import_service("needs_django:service")
    assert advice in str(failed.value)
