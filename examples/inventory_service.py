"""A FastAPI application with a replicated stock. On three hosts, it works as long as two of them run.

totora run examples.inventory_service:service --dev -- uvicorn examples.inventory_service:app
curl -X POST 'localhost:8000/pears?count=5'
curl -X DELETE 'localhost:8000/pears?count=2'
curl localhost:8000/pears
"""

from __future__ import annotations

from fastapi import FastAPI, HTTPException, Request
from fastapi.responses import JSONResponse

from totora import NotAppended, RaftError, Replicated, Service, command, query


class SoldOut(Exception):
    """The stock has fewer items than requested."""


class Inventory(Replicated):
    stock: dict[str, int]

    @command
    def add(self, sku: str, count: int) -> int:
        self.stock[sku] = self.stock.get(sku, 0) + count
        return self.stock[sku]

    @command
    def take(self, sku: str, count: int) -> int:
        if self.stock.get(sku, 0) < count:
            raise SoldOut(sku)
        self.stock[sku] -= count
        return self.stock[sku]

    @query
    def left(self, sku: str) -> int:
        return self.stock.get(sku, 0)


inventory = Inventory()
service = Service(inventory)
app = FastAPI()


@app.exception_handler(RaftError)
async def unavailable(request: Request, error: RaftError) -> JSONResponse:
    """Two of three nodes do not run. Tell the client whether it can repeat the request without the risk of doing it twice."""
    answer = {"detail": str(error), "had_no_effect": isinstance(error, NotAppended)}
    return JSONResponse(answer, status_code=503)


@app.get("/{sku}")
async def left(sku: str) -> int:
    return await inventory.left(sku)


@app.post("/{sku}")
async def add(sku: str, count: int = 1) -> int:
    return await inventory.add(sku, count)


@app.delete("/{sku}")
async def take(sku: str, count: int = 1) -> int:
    try:
        return await inventory.take(sku, count)
    except SoldOut:
        raise HTTPException(409, f"there are fewer than {count}") from None
