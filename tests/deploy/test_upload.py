"""`upload.sh` sends no file that git ignores, and drops none, until the operator has listed it."""

import subprocess
import tarfile

import pytest

pytestmark = pytest.mark.slow

UPLOAD = "./upload.sh new ../shop"


def create_project(desk, files, repositories=("shop",)):
    """git ignores all that it does not track."""
    top = desk.folder.parent
    for path in map((top / "shop").joinpath, ("requirements.txt", *files)):
        path.parent.mkdir(parents=True, exist_ok=True)
        path.touch()
    for name in repositories:
        subprocess.run(["git", "init", "-q", top / name], check=True)
        (top / name / ".git/info/exclude").write_text("*\n!*/\n")
    if repositories:
        subprocess.run(["git", "add", "-f", "requirements.txt"], cwd=top / "shop", check=True)


def uploaded(desk):
    desk.run(UPLOAD)
    with tarfile.open(desk.folder / "release-1") as archive:
        return {each.name.removeprefix("./") for each in archive if each.isfile()} - {"requirements.txt"}


@pytest.mark.parametrize("choice", ["ship", "omit"])
@pytest.mark.parametrize(
    ("name", "line", "repositories"),
    [
        (".env", ".env", ["shop"]),
        ("shop/local_settings.py", "/shop/local_*.py", ["."]),
        ("my clés/$(key).json", "my clés/", ["shop"]),
        ("a[1].txt", "a[1].txt", ["shop"]),
        ("static/.env", "./static/.env", ["shop"]),
        ("a+(b)|c\\{d}^/e", "a+(b)|c\\{d}^", ["shop"]),
        ("vendor/local.toml", "vendor/local.toml", ["shop", "shop/vendor"]),
    ],
)
def test_ignored_file_stops_the_upload_until_it_is_listed(desk, name, line, repositories, choice):
    create_project(desk, [name], repositories)
    assert f"    {name}\n" in desk.run(UPLOAD, code=1)
    assert not desk.times_of("")
    desk.write(choice, line)
    assert uploaded(desk) == ({name} if choice == "ship" else set())


def test_built_files_ship_and_databases_do_not(desk):
    built = {
        "totora.whl",
        "staticfiles/a.css",
        "shop/static/a.css",
        "var/www/staticfiles.json",
        "var/www/b.js",
        "out/admin/css/base.css",
    }
    create_project(desk, [*built, "db.sqlite3", ".venv/a.py", "shop/__pycache__/a.pyc"])
    assert uploaded(desk) == built


def test_project_without_git_ships_as_it_is(desk):
    create_project(desk, [".env"], ())
    assert uploaded(desk) == {".env"}


def test_failure_of_git_stops_the_upload(desk):
    create_project(desk, [".env", ".git"], ())
    assert "git cannot tell" in desk.run(UPLOAD, code=1)


@pytest.mark.parametrize("choice", ["ship", "omit"])
@pytest.mark.parametrize("name", ["media/tracked[1].png", "staticfiles/a.env", "config/.env"])
def test_omit_neither_drops_nor_sends_a_contested_file_without_its_own_line(desk, name, choice):
    create_project(desk, [name, "media/up.png", "two\nlines.png"])
    desk.run("cd ../shop; git add -f two* $(find . -name 'tracked*')")
    lists = {"omit": "media\n*.env", "ship": "config"}
    for each, lines in lists.items():
        desk.write(each, lines)
    assert f"    {name}\n" in desk.run(UPLOAD, code=1)
    desk.write(choice, f"{lists[choice]}\n{name}")
    assert uploaded(desk) == {"two\nlines.png"} | ({name} if choice == "ship" else set())
    assert "media" in desk.run(UPLOAD).split()


def test_line_in_both_lists_stops_the_upload(desk):
    create_project(desk, [".env"])
    desk.write("ship", ".env")
    desk.write("omit", "/.env")
    assert "both ship and omit have these lines:\n    .env\n" in desk.run(UPLOAD, code=1)


@pytest.mark.parametrize(
    "name",
    ["a.py", "admin/static/admin/css/base.css", "staticfiles/a.js", "pip.whl", "de.mo", "nested/tracked"],
)
def test_one_line_omits_an_untracked_folder_whatever_it_holds(desk, name):
    create_project(desk, [f"env/{name}", "envoy/de.mo"], ["shop", "shop/env/nested"])
    desk.run("cd ../shop/env/nested; git add -f .")
    desk.write("omit", "env")
    desk.write("ship", "*.mo")
    assert uploaded(desk) == {"envoy/de.mo"}
    with tarfile.open(desk.folder / "release-1") as archive:
        assert "./env" not in archive.getnames(), "Python would import an empty folder"


def test_innermost_listed_folder_decides(desk):
    create_project(desk, ["var/a.log", "var/www/b.js", "var/www/private/c.csv"])
    desk.write("omit", "var\nvar/www/private")
    desk.write("ship", "var/www")
    assert uploaded(desk) == {"var/www/b.js"}


@pytest.mark.parametrize("folder", ["shop/static", "staticfiles"])
@pytest.mark.parametrize(
    ("ignored", "is_built"),
    [("{}/", True), ("{}/*", True), ("*.json", False), ("{}/keys.json", False)],
)
def test_static_folder_is_built_only_if_git_ignores_all_of_it(desk, folder, ignored, is_built):
    names = {f"{folder}/keys.json", f"{folder}/staticfiles.json"}
    create_project(desk, names)
    desk.write("../shop/.git/info/exclude", ignored.format(folder))
    if is_built:
        assert uploaded(desk) == names
    else:
        assert f"    {folder}/keys.json\n" in desk.run(UPLOAD, code=1)


@pytest.mark.parametrize("line", ["postcodes.db", "media/*.css"])
def test_line_of_ship_that_cannot_apply_stops_the_upload(desk, line):
    create_project(desk, ["postcodes.db", "media/a.css"])
    desk.write("omit", "media")
    desk.write("ship", line)
    assert f"    {line}\n" in desk.run(UPLOAD, code=1)


@pytest.mark.parametrize(
    ("ignored", "command"),
    [("static/", "git add -f static/shop.js"), ("*\n!*/\n!*.js", "git add ."), ("*\n!*/\n!*.js", "true")],
)
def test_static_folder_with_a_source_is_not_built(desk, ignored, command):
    create_project(desk, ["static/shop.js", "static/keys.json"])
    desk.write("../shop/.git/info/exclude", ignored)
    desk.run(f"cd ../shop; {command}")
    assert "    static/keys.json\n" in desk.run(UPLOAD, code=1)


@pytest.mark.parametrize(("tracked", "code"), [("css/.gitkeep", 0), (".well-known/security.txt", 1)])
def test_only_a_hidden_file_is_no_static_source(desk, tracked, code):
    create_project(desk, [f"static/{tracked}", "static/a.css"])
    desk.run(f"cd ../shop; git add -f static/{tracked}")
    assert ("    static/a.css\n" in desk.run(UPLOAD, code=code)) == bool(code)


def test_line_of_omit_that_leaves_out_nothing_is_named(desk):
    create_project(desk, [".env", "shop/local.py", "media/a.png", "a.log", "db.sqlite3"], [])
    missing = ["local.py", "**/.env", ".env  # keys", ".env\N{NO-BREAK SPACE}"]
    desk.write(
        "omit", "\n".join(["# private\r.env", "", "/media/", "media/a.png", "*.sqlite3", "*.log", *missing])
    )
    printed = desk.run(UPLOAD)
    assert [line.split("'")[1] for line in printed.splitlines() if "leaves out nothing" in line] == missing
    assert "carriage return" in printed
