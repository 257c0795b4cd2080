"""`WatchedDict`: tells `del d[k]; d[k] = x` from `d[k] = x`, which leave equal dictionaries (`effects.hidden_fields`)."""

from collections.abc import Callable, Mapping, MutableMapping
from typing import Any


class WatchedDict(dict[Any, Any]):
    """A dictionary that reports deleted keys. It is stored like an ordinary one, and its copies are ordinary.

    on_delete: the function to call when a key is deleted, by key.
    """

    on_delete: Mapping[Any, Callable[[], object]] = {}

    def __delitem__(self, key: Any) -> None:
        self.pop(key)

    def pop(self, key: Any, /, *default: Any) -> Any:
        if key in self.on_delete:
            self.on_delete[key]()
        return super().pop(key, *default)

    def popitem(self) -> tuple[Any, Any]:
        return (key := next(reversed(self)), self.pop(key)) if self else super().popitem()

    def clear(self) -> None:
        MutableMapping.clear(self)

    def __reduce__(self) -> tuple[Any, ...]:
        return dict, (dict(self),)
