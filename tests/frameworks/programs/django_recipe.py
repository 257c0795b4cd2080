"""Uses the page of the Django recipe as a browser does. It runs in the recipe's project, under `totora run`."""

import html
import os
import re
import subprocess
import sys
from unittest.mock import patch

import django

from totora import OutcomeUnknown, Unavailable

os.environ.setdefault("DJANGO_SETTINGS_MODULE", "shop.settings")


def browser_of(name):
    from django.contrib.auth.models import User
    from django.test import Client

    browser = Client(headers={"host": "localhost"})
    User.objects.create_user(name, password="secret")
    login = browser.get("/").url
    assert browser.get(login).status_code == 200
    assert browser.post(login, {"username": name, "password": "secret"}).url == "/"
    return browser


def filled_form(browser, starts):
    (key,) = re.findall(r'name="key" value="(.*?)"', browser.get("/").text)
    return {"key": key, "starts": starts}


def ids_on(page):
    return [int(id) for id in re.findall(r'href="(\d+)"', page)]


def link(page, word):
    found = re.search(rf'href="([^"]*)">{word}<', page)
    return found and "/" + html.unescape(found[1])


def check_form(ann):
    form = filled_form(ann, "2030-01-01 12:00")
    assert [ann.post("/", form).url for _ in range(2)] == ["/1", "/1"]
    assert "2030-01-01 11:00:00+00:00" in ann.get("/1").text, "the form has the time of Berlin"
    refused = ann.post("/", form | {"starts": "2030-01-02 12:00"}).text
    assert "already sent" in refused
    (key,) = re.findall(r'name="key" value="(.*?)"', refused)
    refused = ann.post("/", {"key": key, "starts": "2030-01-01 12:00"}).text
    assert "already booked" in refused
    (key,) = re.findall(r'name="key" value="(.*?)"', refused)
    assert ann.post("/", {"key": key, "starts": "2030-01-02 12:00"}).url == "/2"
    for starts in "0001-01-01 00:00", "9999-12-31 23:59-12:00":
        assert "Check the year" in ann.post("/", filled_form(ann, starts)).text
    for error in Unavailable("no leader"), OutcomeUnknown():
        with patch("totora.machines.replicated.Call.wait", side_effect=error):
            assert ann.post("/", form).status_code == 503
    assert "valid date" in ann.post("/", filled_form(ann, "soon")).text


def check_pages(ann):
    for day in range(3, 24):
        ann.post("/", filled_form(ann, f"2030-01-{day:02} 12:00"))
    pages = [ann.get("/").text]
    while url := link(pages[-1], "next"):
        pages.append(ann.get(url).text)
    while url := link(pages[-1], "previous"):
        pages.append(ann.get(url).text)
    first, second, third = list(range(1, 11)), list(range(11, 21)), [21, 22, 23]
    assert list(map(ids_on, pages)) == [first, second, third, second, first]
    assert ids_on(ann.get(link(pages[2], "first")).text) == first


def check_worker():
    from django.contrib.auth.models import User
    from shop.state import customers

    from support.waiting import eventually_in_thread

    with subprocess.Popen([sys.executable, "worker.py"]) as worker:
        try:
            eventually_in_thread(
                "the jobs are done", lambda: customers.count.wait().waiting == 0, every_s=0.1
            )
        finally:
            worker.terminate()
    assert [user.username for user in User.objects.filter(groups__name="customers")] == ["ann"]


def main():
    django.setup()
    ann, bob = browser_of("ann"), browser_of("bob")
    check_form(ann)
    check_pages(ann)
    for browser, url in (bob, "/1"), (ann, "/99"), (ann, "/?after=damaged"), (ann, "/?before=damaged"):
        assert browser.get(url).status_code == 404, url
    assert ann.get("/" + "9" * 25).status_code == 404
    assert not ids_on(bob.get("/").text)
    check_worker()
    sys.stdout.write("the page works\n")


if __name__ == "__main__":
    main()
