"""The kinds of faults, their random schedules, and the injector that applies them."""

from .basic import FAULTS
from .injector import Fault, Injector, schedule

__all__ = ["FAULTS", "Fault", "Injector", "schedule"]
