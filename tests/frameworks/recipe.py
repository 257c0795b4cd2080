"""The files of the Django recipe, with a counter that shows whether a deployment loses or repeats a request."""

import os
import sys
from pathlib import Path

from tests.machinery.pages import block, guide

PATH = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"

PAGE = guide("web-services")

_COUNTER = """
class Visits(Transactional):
    count: int

    @command
    def add(self) -> int:
        self.count += 1
        return self.count

visits = Visits()
service = Service(visits, """

COUNTING_STATE = block(PAGE, "py", "shop/state.py").replace("service = Service(", _COUNTER)
COUNTING_URLS = block(PAGE, "py", "shop/urls.py") + (
    "from shop.state import visits\n"
    'urlpatterns += [path("visit", lambda request: HttpResponse(visits.add.wait()))]\n'
)
