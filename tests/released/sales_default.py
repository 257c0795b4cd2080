"""The client of `sales`, for the service `totora.sqlite.default:service`."""

from tests.released import sales, sales_connections
from totora.sqlite.default import database


class Calls(sales_connections.Calls):
    def __init__(self):
        self.machine = database


if __name__ == "__main__":
    sales.main(Calls())
