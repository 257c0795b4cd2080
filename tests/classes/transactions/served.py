"""The service that the processes of `shop` run. Only they import it, because a service guards its classes."""

from support.waiting import HANG_S
from tests.classes.transactions.shop import objects
from totora import Service, Settings

SETTINGS = Settings(request_timeout_s=HANG_S, election_min_s=6, election_max_s=8)
service = Service(
    *objects(), settings=SETTINGS, execute_on="all"
)  # Only then can a command differ between them.
