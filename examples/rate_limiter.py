"""A rate limiter for all workers of a web service, on all hosts.

totora run examples.rate_limiter:service --dev -- uvicorn examples.rate_limiter:app --workers 4
curl 'localhost:8000/hello?user=ann'
"""

from __future__ import annotations

from fastapi import FastAPI, HTTPException

from totora import Replicated, Service, command

PER_MINUTE = 5


class Limiter(Replicated):
    minute: int
    requests: dict[str, int]

    @command
    def allow(self, user: str, limit: int) -> bool:
        """Count a request of this user. Returns whether there are at most `limit` in this minute."""
        minute = self.log_age_ns // 60_000_000_000  # A command cannot use the clock of its host.
        if minute != self.minute:
            self.minute, self.requests = minute, {}
        self.requests[user] = self.requests.get(user, 0) + 1
        return self.requests[user] <= limit


limiter = Limiter()
service = Service(limiter)
app = FastAPI()


@app.get("/hello")
async def hello(user: str) -> str:
    if not await limiter.allow(user, PER_MINUTE):
        raise HTTPException(429, f"only {PER_MINUTE} requests per minute")
    return f"hello {user}"
