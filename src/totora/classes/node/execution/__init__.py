"""The leader executes the commands of transactional classes, and appends their effects (docs/design/execution.md)."""
