"""A FastAPI application."""

from fastapi import FastAPI

from tests.frameworks.programs.state import visit, visit_async

app = FastAPI()
app.get("/sync")(visit)
app.get("/async")(visit_async)
