"""Reads the signatures and annotations of users' code, without requiring that the names in them exist.

Since Python 3.14, an annotation is evaluated when it is read. It may name a class that is not defined yet, or that is
imported only under `TYPE_CHECKING`. `inspect.signature` and `__annotations__` then raise NameError, so read users'
functions and classes only through this module. `hints.resolved` is for annotations whose types are needed.
"""

from __future__ import annotations

import inspect
import sys

if sys.version_info >= (3, 14):
    from functools import partial

    from annotationlib import Format

    function_signature = partial(inspect.signature, annotation_format=Format.FORWARDREF)
    own_annotations = partial(inspect.get_annotations, format=Format.FORWARDREF)
else:
    function_signature = inspect.signature
    own_annotations = inspect.get_annotations
