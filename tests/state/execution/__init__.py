"""Tests of the leader's queue and its pacing."""
