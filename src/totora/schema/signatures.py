"""Reads the signatures and annotations of users' code, without requiring that the names in them exist.

Python evaluates an annotation when it is read. It may name a class that is not defined yet, or that is
imported only under `TYPE_CHECKING`. `inspect.signature` and `__annotations__` then raise NameError, so read users'
functions and classes only through this module. `hints.resolved` is for annotations whose types are needed.
"""

import inspect
from annotationlib import Format
from functools import partial

function_signature = partial(inspect.signature, annotation_format=Format.FORWARDREF)
own_annotations = partial(inspect.get_annotations, format=Format.FORWARDREF)
