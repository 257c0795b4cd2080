"""Connections that the program opens with `dial`, and passes to `serve`."""
