"""`RecentCount`: how much a counter has risen lately."""

from collections import deque


class RecentCount:
    """Remembers when a counter has risen. It keeps at most one record for each call of `note` within the window."""

    def __init__(self, window_ns: int) -> None:
        self._window_ns = window_ns
        self._total = 0
        self._rises: deque[tuple[int, int]] = deque()
        """When the counter was seen to rise, and its value before that."""
        self._before_window = 0

    def note(self, total: int, now_ns: int) -> None:
        """Record the present value of the counter. Call this regularly."""
        if total > self._total:
            self._rises.append((now_ns, self._total))
            self._total = total
        while self._rises and now_ns - self._rises[0][0] >= self._window_ns:
            self._rises.popleft()
        self._before_window = self._rises[0][1] if self._rises else self._total

    def rise(self, total: int) -> int:
        """Return by how much the counter has risen within the window, if `total` is its value now. Any thread may call
        this.
        """
        return max(0, total - self._before_window)
