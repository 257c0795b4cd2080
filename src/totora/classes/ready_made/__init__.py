"""The state machines behind `totora.objects`."""
