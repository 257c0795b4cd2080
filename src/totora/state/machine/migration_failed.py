"""`MigrationFailed`: why a version has not come into force."""

from ...class_names import encoded_as
from ...errors import ConfigurationError


@encoded_as(
    "totora.machines.classes.migrations:MigrationFailed", "totora.machines.migrations:MigrationFailed"
)
class MigrationFailed(ConfigurationError):
    """A migration has failed, so its version has not come into force.

    what: a text that names the object, the method and its error.
    """

    def __init__(self, what: str) -> None:
        super().__init__(
            f"{what}; the stored state is unchanged, so correct the migration and start the node again"
        )
        self.what = what
