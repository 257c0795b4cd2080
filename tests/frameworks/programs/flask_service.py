"""A Flask application."""

from flask import Flask

from tests.frameworks.programs.state import visit, visit_async

app = Flask(__name__)


@app.get("/sync")
def sync_view():
    return str(visit())


@app.get("/async")
async def async_view():
    return str(await visit_async())
