"""Runs, supervises and analyzes the code of users. It knows neither the engine nor the server."""
