"""A shop in Django, and a worker that requests its pages."""
