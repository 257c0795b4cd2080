"""A Celery application whose worker sends itself tasks, through a broker in memory."""

from celery import Celery
from celery.signals import worker_ready

from tests.frameworks.programs.state import visit, visits

app = Celery("tests.frameworks.programs.celery_tasks", broker="memory://")
app.conf.update(
    worker_enable_remote_control=False,
    worker_proc_alive_timeout=60,
    broker_transport_options={"polling_interval": 0.01},
)
app.task(visit, name="visit")
visits.get.wait()  # The processes of the pool inherit an open client.


@worker_ready.connect
def send_tasks(**_):
    for _number in range(5):
        app.send_task("visit")
