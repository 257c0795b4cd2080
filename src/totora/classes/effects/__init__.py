"""Commands run once: the leader executes a call and records its effects, and every node applies those."""
